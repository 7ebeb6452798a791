//go:build cgo

package model

import (
	"math/rand/v2"

	"sttcp/configs"
)

// In these schedules, stateful servers refuse a long request: each closes after the first bytes that it reads. The network is perfect.

// refusal says how the servers refuse the request.
type refusal struct {
	isOnlyOfBackup bool   // the backup's process dies, and the primary serves the request
	isSilent       bool   // the servers close without a response
	shutsDown      bool   // the servers send a FIN before they close
	reads          [2]int // the most bytes that each server reads
}

// newRefusalSchedule returns a schedule whose servers refuse its only request at different times, and so at different bytes.
func newRefusalSchedule(seed uint64) schedule {
	r := rand.New(rand.NewPCG(seed, 105))
	s := schedule{seed: seed, connections: 1, primary: uint8(r.IntN(2)), legs: 3, boundary: configs.BoundaryNone, hold: defaultHold}
	s.planEndpoints(r)
	s.stateful, s.ending, s.readEvery = true, serverCloses, 0
	s.exchanges = []exchange{{request: oneOf(r, 2000, 5000, 100_000), response: 20, parts: 1, split: oneOf[int64](r, 0, 5, 50), verb: writes}}
	s.refusal = &refusal{isOnlyOfBackup: r.IntN(4) == 0}
	s.refusal.isSilent = s.refusal.isOnlyOfBackup || r.IntN(2) == 0
	for l := range s.delay {
		s.delay[l] = oneOf[int64](r, 1, 2, 10, 100, 500)
		s.refusal.reads[l] = oneOf(r, 100, 16<<10)
	}
	if !s.refusal.isSilent && r.IntN(4) == 0 {
		s.delay[r.IntN(2)] = lagLimit - 200
	}
	s.refusal.shutsDown = r.IntN(3) == 0
	return s
}

// refusesRequest reports whether a server's program refuses the request.
func (v *server) refusesRequest() bool {
	w := v.world
	return w.refusal != nil && (!w.refusal.isOnlyOfBackup || v.node != w.primary)
}

// refuse waits for the server's delay, reads once, responds, and closes. The kernel sends a RST if bytes remain unread.
func (s *handler) refuse() {
	w, t := s.server.world, s.tcp
	s.busy = true
	w.after(w.delay[s.server.node], func() {
		if t.state != open {
			return
		}
		t.take(min(t.unread(), w.refusal.reads[s.server.node]))
		if !w.refusal.isSilent {
			s.written = 2 // the greeting is the first message
			t.write(s.script.messages[s.server.node][1])
		}
		if !w.refusal.shutsDown {
			t.close()
			return
		}
		t.shutdown()
		w.after(5, func() {
			s.server.hasLeftUnread = t.unread() > 0
			t.close()
		})
	})
}

// isRefused reports whether the client has learnt of a refusal by both servers.
func (c *client) isRefused() bool {
	r := c.world.refusal
	return r != nil && !r.isOnlyOfBackup && (c.eof || c.reset)
}

// checkFIN checks that the client gets a FIN only if each server in sync has all that the primary has. The client may
// take that FIN for the confirmation of its write.
func (w *world) checkFIN() {
	if w.refusal == nil || w.plane == nil || !w.client.eof {
		return
	}
	primary, backup := w.servers[w.primary], w.servers[w.primary^1]
	hasWholeRequest := func(v *server) bool { return v.has(1) == w.exchanges[0].request }
	lacksRequest := hasWholeRequest(primary) && !hasWholeRequest(backup)
	if (lacksRequest || w.hasConfirmedUnreadJob()) && w.keeper.mayReplace(backup.node) {
		w.violated("refusal: the client gets a FIN, although the backup has reset the connection without the request")
	}
}

// hasConfirmedUnreadJob reports whether the client has received the primary's FIN as the only response, while the backup's program has
// left bytes unread. A primary that stores a job and a backup that fails to store it send the same packets.
func (w *world) hasConfirmedUnreadJob() bool {
	backup := w.servers[w.primary^1]
	return w.refusal.isSilent && w.client.eof && (!backup.fin || backup.hasLeftUnread)
}

// checkRefusal checks that a refusal by both servers makes no server stale, and that the backup may still take over unless the client
// has seen a job confirmed.
func (w *world) checkRefusal() {
	if w.refusal == nil || w.refusal.isOnlyOfBackup {
		return
	}
	backup := w.primary ^ 1
	isBackupKept := w.keeper.mayReplace(backup) || w.hasConfirmedUnreadJob() && w.keeper.disk.Servers[w.keeper.index(backup)].Stale == nil
	if !w.keeper.mayReplace(w.primary) || !isBackupKept {
		w.violated("refusal: a server is blamed for input that both servers have refused")
	}
}
