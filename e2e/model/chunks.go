//go:build cgo

package model

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"

	"sttcp/proxy/types/conn"
)

// Chunk schedules are resume schedules with one leg whose servers cut each response into different chunks, so that most resumes need
// a bridge (R7 in proxy/streams/join/resume). Their faults are steered at the moments of a bridge.
//
// A script holds the messages without their chunks. The servers add the chunks, and the client removes them with its own strict
// decoder, so all other checks see the same messages as in a resume schedule.

// bridgeFault is the failure of the server that supplies a bridge.
type bridgeFault struct {
	failure   failure
	at, lasts int64
}

// newChunkSchedule returns a chunk schedule.
func newChunkSchedule(seed uint64) schedule {
	r := rand.New(rand.NewPCG(seed, 15))
	s := newResumeSchedule(r.Uint64())
	for p := s.plan; !p.hasOneLeg || p.endsWithClose || p.crashingRequest != nil; p = s.plan {
		s = newResumeSchedule(r.Uint64())
	}
	p := s.plan
	p.chunkSizes = [2]int{oneOf(r, 20, 3000, 40_000, 100_000), oneOf(r, 20, 3000, 40_000, 100_000)}
	p.losesResets = r.IntN(3) == 0
	for i := range s.exchanges {
		e := &s.exchanges[i]
		e.parts, e.every = max(e.parts, 2), max(e.every, 200)
	}
	s.daemonAway, s.takeover, p.daemonCrashes = span{}, takeover{}, false
	fault := r.IntN(5)
	if fault < 2 {
		s.takeover = crashAt(longest)
	}
	moments := s.bridgeMoments()
	if s.takeover = (takeover{}); len(moments) == 0 {
		return s
	}
	switch at := oneOf(r, moments...) + oneOf[int64](r, 0, 1, 1, 2, 5, 30); fault {
	case 0, 1:
		s.takeover = crashAt(at)
		s.takeover.dead = fault == 0
	case 2:
		s.daemonAway, p.daemonCrashes = span{at, at + oneOf[int64](r, 1, 200, 8000)}, r.IntN(3) == 0
	case 3:
		p.bridgeFault = &bridgeFault{oneOf(r, dies, aborts, cutOff), at, 30 + upTo(r, 3000)}
	}
	return s
}

// bridgeMoments plays the schedule, and returns the times at which the daemon has reset a leg for a bridge, or has sent a bridge.
func (s schedule) bridgeMoments() (moments []int64) {
	s.rehearse(func(p *plane) {
		if isBridgeStep(&p.step) && p.world.now < longest/2 {
			moments = append(moments, p.world.now)
		}
	})
	return moments
}

// strikeBridge stops the server that is joining.
func (w *world) strikeBridge() {
	c := &w.serving().conn
	if l := uint8(c.join.leg); isJoining(c) && w.servers[l].healthy() {
		w.recordOutage(l, byFailure)
		w.servers[l].stop(w.plan.bridgeFault.failure, w.plan.bridgeFault.lasts)
	}
}

// checkBridge checks R7 after a step: a parked connection gives its client new bytes only if neither this gateway nor a standby could
// continue them with the previous leg.
func (p *plane) checkBridge(was *coreConn) {
	w, c := p.world, &p.conn
	if hasGivenUpLeg(c) && isBridgeStep(&p.step) {
		w.facts.isBridging = true
	}
	if c.join.count != was.join.count || isDetached(c) {
		w.facts.isBridging = false
	}
	if phaseOf(was) != conn.PhaseParked || phaseOf(c) != conn.PhaseParked || c.sent.end == was.sent.end {
		return
	}
	w.facts.bridgeSegments++
	if !hasGivenUpLeg(was) {
		w.violated("R7: the client gets a bridge, and the previous leg is not reset")
	}
	if p == w.plane && w.second != nil && hasLeg(&w.replication.applied, uint8(c.primary)) {
		w.violated("R7: the client gets a bridge, and the standby still has the previous leg")
	}
}

// wasBridgeInterrupted reports whether a connection was reset because it lost its gateway or its daemon within a bridge. A reload
// does not count, unless the daemon stays away for so long that the data plane stops waiting.
func (w *world) wasBridgeInterrupted() bool {
	hasLostDaemon := w.wasDaemonAway() && (w.plan.daemonCrashes || w.daemonAway.to-w.daemonAway.from > 1000)
	return w.facts.isBridging && (hasLostDaemon || w.activeJoiner().plane == w.second) && w.client.trouble == "reset"
}

// chunkLimits are the limits of chunk schedules. These have only one leg, and half of them lose their gateway or their daemon.
var chunkLimits = slices.Concat(
	[]limit{{"bridge interrupted", 20, (*world).wasBridgeInterrupted}},
	withShares(resumeLimits, map[string]float64{"request under way": 15, "backup already lost": 2}),
)

var lengthField = regexp.MustCompile(`Content-Length: \d+`)

// declareChunks replaces the length in each message of a script.
func (sc *script) declareChunks() {
	replace := func(text *[]byte) { *text = lengthField.ReplaceAll(*text, []byte("Transfer-Encoding: chunked")) }
	for l := range sc.messages {
		for i := range sc.messages[l] {
			replace(&sc.messages[l][i])
		}
		for i := range sc.pieces {
			replace(&sc.pieces[i].of[l])
		}
	}
}

// onWire returns what a server sends for a message. In a chunk schedule, each execution cuts other chunks, and the last chunk stands
// for the terminator.
func (w *world) onWire(l uint8, message []byte) []byte {
	if !w.plan.hasChunks() {
		return message
	}
	head, body, _ := bytes.Cut(bytes.TrimSuffix(message, []byte{terminator}), []byte("\r\n\r\n"))
	wire, style := fmt.Appendf(nil, "%s\r\n\r\n", head), oneOf(w.random, "%x", "%x", "%04X")
	for len(body) > 0 {
		size := min(1+w.random.IntN(w.plan.chunkSizes[l]), len(body))
		wire, body = fmt.Appendf(wire, style+"\r\n%s\r\n", size, body[:size]), body[size:]
	}
	return append(wire, "0\r\n\r\n"...)
}

func (p *plan) hasChunks() bool { return p != nil && p.chunkSizes[leg0] > 0 }

// dechunker is the client's decoder of chunked responses.
type dechunker struct {
	messages []byte // the result so far
	read     int    // bytes of the stream
	state    dechunkerState
	missing  int // bytes of the current chunk
}

type dechunkerState uint8

const (
	readsHead dechunkerState = iota
	readsSize
	readsData
	readsEndOfChunk
	readsEndOfBody
)

// decode continues with a stream that may have grown. It reports whether the stream is well formed.
func (d *dechunker) decode(stream []byte) (isValid bool) {
	for rest := stream[d.read:]; len(rest) > 0; rest = stream[d.read:] {
		line, _, isComplete := bytes.Cut(rest, []byte("\r\n"))
		n := len(line) + len("\r\n")
		switch {
		case d.state == readsHead:
			n, d.messages = 1, append(d.messages, rest[0])
			if bytes.HasSuffix(d.messages, []byte("\r\n\r\n")) {
				d.state = readsSize
			}
		case d.state == readsData:
			n = min(d.missing, len(rest))
			d.messages = append(d.messages, rest[:n]...)
			if d.missing -= n; d.missing == 0 {
				d.state = readsEndOfChunk
			}
		case !isComplete:
			return len(line) < 20
		case !d.readLine(string(line)):
			return false
		}
		d.read += n
	}
	return true
}

func (d *dechunker) readLine(line string) (isValid bool) {
	switch d.state {
	case readsEndOfChunk:
		d.state = readsSize
		return line == ""
	case readsEndOfBody:
		d.state, d.messages = readsHead, append(d.messages, terminator)
		return line == ""
	}
	size, err := strconv.ParseUint(line, 16, 31)
	if d.state, d.missing = readsData, int(size); size == 0 {
		d.state = readsEndOfBody
	}
	return err == nil
}

// messages returns what the client has received in order, without chunks.
func (c *client) messages() []byte {
	if !c.world.plan.hasChunks() {
		return c.in.inOrder()
	}
	if !c.dechunker.decode(c.in.inOrder()) {
		c.world.violated("P3: the client's chunks are malformed after %d bytes", c.dechunker.read)
	}
	return c.dechunker.messages
}
