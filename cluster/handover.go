package cluster

import (
	"bytes"
	"context"
	"time"

	"sttcp/cluster/link"
)

// In a planned handover the successor asks for the exact state of the connections. Its predecessor pauses them for the
// time of a lease, and replies. The pause begins after the request, so the successor knows by its own clock how long
// the state is still exact.

// maxHandoverBatches limits the memory for a reply. The connections that a predecessor sends need fewer, with their sessions.
const maxHandoverBatches = 3072

// handover is what a successor has got from its predecessor. Member.mu guards it.
type handover struct {
	term        uint64
	requestedAt time.Time
	batches     [][]byte
	ended       bool // the reply is complete, or the successor has stopped waiting
}

// awaitsHandover reports whether this gateway must get the connections before it acts as the active one. The caller
// holds Member.mu.
func (e *Election) awaitsHandover() bool {
	s := e.machine.State()
	hasEnded := e.handover.term == s.Term && e.handover.ended
	return s.Active && !e.serving && e.machine.Predecessor() != "" && !hasEnded
}

// requestHandover asks the predecessor for its connections, and waits for them for at most half a lease.
func (e *Election) requestHandover() {
	e.m.mu.Lock()
	from, term := e.machine.Predecessor(), e.machine.State().Term
	e.handover = handover{term: term, requestedAt: time.Now()}
	e.m.mu.Unlock()
	request := &link.HandoverRequest{VirtualIp: e.cfg.Name, Term: term}
	e.m.sendTo(from, &link.Update{Kind: &link.Update_HandoverRequest{HandoverRequest: request}})
	ctx, cancel := context.WithTimeout(e.m.ctx, e.m.timing().Lease/2)
	defer cancel()
	if err := e.m.await(ctx, func() bool { return e.handover.ended }); err != nil {
		e.m.log.Warn("handover incomplete: digests begin anew", "virtual_ip", e.cfg.Name, "from", from)
	}
	e.m.mu.Lock()
	e.handover.ended = true
	e.publish()
	e.m.mu.Unlock()
}

// takeHandover returns the batches for a term, unless the predecessor's pause may end before the address has moved.
func (e *Election) takeHandover(term uint64) [][]byte {
	e.m.mu.Lock()
	defer e.m.mu.Unlock()
	h := e.handover
	e.handover.batches = nil
	if h.term != term || time.Since(h.requestedAt) > e.m.timing().Lease*3/4 {
		return nil
	}
	return h.batches
}

// replyToSuccessor pauses the connections and sends them, if this gateway still serves them.
func (e *Election) replyToSuccessor(node string, term uint64) {
	send := func(batch []byte) bool {
		part := &link.HandoverPart{VirtualIp: e.cfg.Name, Term: term, Batch: bytes.Clone(batch)}
		e.m.sendTo(node, &link.Update{Kind: &link.Update_HandoverPart{HandoverPart: part}})
		return true
	}
	e.m.mu.Lock()
	serving := e.serving
	e.m.mu.Unlock()
	if serving {
		e.gateway.HandOver(e.endOfPause(), send)
	}
	send(nil)
}

// followRoute tells the other gateways whether this one awaits the route, and prolongs a standby's pause while the active
// gateway does. The packets may still reach this standby. If it forwarded them, the active gateway's state of the connections
// would be out of date, and a server whose route has already moved would seem silent here. Only run calls it.
func (e *Election) followRoute() {
	awaits := e.gateway.AwaitsRoute()
	e.m.mu.Lock()
	e.machine.SetAwaitsRoute(awaits)
	mustPause := !e.serving && e.machine.PeerAwaitsRoute(time.Now())
	e.publish()
	e.m.mu.Unlock()
	if mustPause {
		e.gateway.Pause(e.endOfPause())
	}
}

// endOfPause returns the end of a pause that begins now, in nanoseconds of CLOCK_BOOTTIME.
func (e *Election) endOfPause() uint64 { return uint64(boottime() + e.m.timing().Lease.Nanoseconds()) }

// addHandoverPart keeps a part of the predecessor's reply.
func (e *Election) addHandoverPart(part *link.HandoverPart) {
	e.m.mu.Lock()
	defer e.m.mu.Unlock()
	switch h := &e.handover; {
	case h.term != part.Term || h.ended: // the reply is late
	case len(part.Batch) == 0:
		h.ended = true
		e.publish()
	case len(h.batches) < maxHandoverBatches:
		h.batches = append(h.batches, part.Batch)
	}
}
