//go:build cgo

package model

import (
	"math/rand/v2"

	"sttcp/configs"
	"sttcp/proxy/types/conn"
)

// The clients of these schedules pause a download, or give it up. Their network is perfect, so the gateway has no excuse.

// resumeTakes is how long a client may wait for new bytes after its pause, in ms. It allows for one persist timer.
const resumeTakes = 1000

// newViewerSchedule returns a schedule with one download that is longer than the client's buffer.
func newViewerSchedule(seed uint64, r *rand.Rand) schedule {
	s := schedule{seed: seed, connections: 1, primary: uint8(r.IntN(2)), legs: 3, boundary: configs.BoundaryNone, hold: defaultHold}
	s.planEndpoints(r)
	s.timestamps[leg1], s.sack[leg1] = s.timestamps[leg0], s.sack[leg0]
	s.capacity[clientEnd], s.shift[clientEnd] = oneOf(r, 20_000, 65_535), oneOf[uint8](r, 0, 7, 7)
	s.readEvery, s.avoidsSmallSegments, s.staysInWindow = 0, true, true
	s.exchanges = []exchange{{request: 20, response: 120_000 + r.IntN(50_000), parts: oneOf(r, 1, 7, 30), every: 5}}
	return s
}

// newPauseSchedule returns a schedule whose client stops reading for longer than any failover takes. If no server fails,
// the gateway may die near the end of the pause.
func newPauseSchedule(seed uint64) schedule {
	r := rand.New(rand.NewPCG(seed, 6))
	s := newViewerSchedule(seed, r)
	s.pause = span{1, 20_000 + r.Int64N(30_000)}
	s.exchanges = append(s.exchanges, exchange{request: 2000, response: 20, parts: 1, pause: 15_000, verb: reads})
	s.pipelined = r.IntN(2) == 0
	at := 3000 + r.Int64N(2000)
	if resumes := r.IntN(2) == 0; resumes {
		s.planResume(r.IntN(3) != 0)
		s.plan.outages = []outage{{cause: oneOf(r, byFailure, byDrain), failure: aborts, after: at, lasts: 1000}}
	} else {
		s.stateful = r.IntN(4) == 0
		s.faults[r.IntN(2)] = fault{oneOf(r, healthy, aborts), at, forever}
	}
	if backupIsLate := r.IntN(2) == 0; backupIsLate {
		s.delay[s.primary^1] = 700
	} else if s.plan == nil && s.faults[leg0].kind == healthy && s.faults[leg1].kind == healthy {
		s.takeover = crashAt(s.pause.to - 2000)
	}
	return s
}

// newLeaveSchedule returns a schedule whose client sends its FIN within the download, perhaps with a write waiting behind it.
func newLeaveSchedule(seed uint64) schedule {
	r := rand.New(rand.NewPCG(seed, 7))
	s := newViewerSchedule(seed, r)
	s.stateful, s.ending, s.abortAt = true, clientLeaves, 100+r.Int64N(200)
	s.exchanges[0].parts = 30
	s.boundary = configs.BoundaryHTTP
	if s.pipelined = r.IntN(3) == 0; s.pipelined {
		s.exchanges = append(s.exchanges, exchange{request: 20, response: 20, parts: 1, verb: writes})
	}
	return s
}

// watchPause checks that a paused client comes to rest, is protected, and gets new bytes as soon as it reads again.
func (w *world) watchPause() {
	if w.pause == (span{}) || w.plane == nil {
		return
	}
	var atHalfTime uint32
	w.after(w.pause.to/2, func() { atHalfTime = w.client.rcv() })
	w.after(w.pause.to-1-w.now, func() {
		if w.client.rcv() != atHalfTime {
			w.violated("pause: the client's window never closes")
		}
		if w.client.una != w.client.end() {
			w.violated("pause: the client's next request is not acknowledged")
		}
		if c := &w.serving().conn; hasLeg(c, leg0) && hasLeg(c, leg1) && !isProtected(c) {
			w.violated("pause: the client is not protected")
		}
		wanted := w.client.rcv() + uint32(w.capacity[clientEnd]/2)
		w.after(w.resumeTime(), func() {
			if conn.Before(w.client.rcv(), wanted) {
				w.violated("pause: the client still waits after %d ms", w.resumeTime())
			}
		})
	})
}

// checkWindow checks P7 for a segment to the client. A gateway that has taken over can only estimate the window.
func (p *plane) checkWindow(s *segment) {
	w, end := p.world, s.seq+s.length
	offeredInSYN := w.client.in.first + uint32(min(w.client.capacity, 0xffff))
	offered := conn.Later(w.client.offered, offeredInSYN)
	knowsWindow := p == w.plane && p.knows()
	exceedsWindow := s.length > 0 && conn.Before(offered, end)
	if knowsWindow && exceedsWindow && w.client.state == open {
		w.violated("P7: the client gets %d bytes beyond its window", end-offered)
	}
}

// checkViewer checks that a client who leaves a single download costs no server, and that servers which still count as in sync
// have executed the same requests.
func (w *world) checkViewer() {
	if w.ending != clientLeaves {
		return
	}
	areInSync := w.keeper.mayReplace(leg0) && w.keeper.mayReplace(leg1)
	if !w.pipelined && !areInSync {
		w.violated("leave: a server is blamed for the client's FIN")
	}
	if a, b := w.servers[leg0].handlers[0].answered, w.servers[leg1].handlers[0].answered; a != b && areInSync {
		w.violated("leave: the servers have executed %d and %d requests, and count as in sync", a, b)
	}
}
