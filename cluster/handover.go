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
func (v *virtualIP) awaitsHandover() bool {
	s := v.machine.State()
	hasEnded := v.handover.term == s.Term && v.handover.ended
	return s.Active && !v.serving && v.machine.Predecessor() != "" && !hasEnded
}

// requestHandover asks the predecessor for its connections, and waits for them for at most half a lease.
func (v *virtualIP) requestHandover() {
	v.m.mu.Lock()
	from, term := v.machine.Predecessor(), v.machine.State().Term
	v.handover = handover{term: term, requestedAt: time.Now()}
	v.m.mu.Unlock()
	request := &link.HandoverRequest{VirtualIp: v.cfg.Name, Term: term}
	v.m.sendTo(from, &link.Update{Kind: &link.Update_HandoverRequest{HandoverRequest: request}})
	ctx, cancel := context.WithTimeout(v.m.ctx, v.m.timing().Lease/2)
	defer cancel()
	if err := v.m.await(ctx, func() bool { return v.handover.ended }); err != nil {
		v.m.log.Warn("handover incomplete: digests begin anew", "virtual_ip", v.cfg.Name, "from", from)
	}
	v.m.mu.Lock()
	v.handover.ended = true
	v.publish()
	v.m.mu.Unlock()
}

// takeHandover returns the batches for a term, unless the predecessor's pause may end before the address has moved.
func (v *virtualIP) takeHandover(term uint64) [][]byte {
	v.m.mu.Lock()
	defer v.m.mu.Unlock()
	h := v.handover
	v.handover.batches = nil
	if h.term != term || time.Since(h.requestedAt) > v.m.timing().Lease*3/4 {
		return nil
	}
	return h.batches
}

// replyToSuccessor pauses the connections and sends them, if this gateway still serves them.
func (v *virtualIP) replyToSuccessor(node string, term uint64) {
	send := func(batch []byte) bool {
		part := &link.HandoverPart{VirtualIp: v.cfg.Name, Term: term, Batch: bytes.Clone(batch)}
		v.m.sendTo(node, &link.Update{Kind: &link.Update_HandoverPart{HandoverPart: part}})
		return true
	}
	v.m.mu.Lock()
	serving := v.serving
	v.m.mu.Unlock()
	if serving {
		v.m.gateway.HandOver(v.number, v.endOfPause(), send)
	}
	send(nil)
}

// followRoute tells the other gateways whether this one awaits the route, and prolongs a standby's pause while the active
// gateway does. The packets may still reach this standby. If it forwarded them, the active gateway's state of the connections
// would be out of date, and a server whose route has already moved would seem silent here. Only run calls it.
func (v *virtualIP) followRoute() {
	awaits := v.m.gateway.AwaitsRoute(v.number)
	v.m.mu.Lock()
	v.machine.SetAwaitsRoute(awaits)
	mustPause := !v.serving && v.machine.PeerAwaitsRoute(time.Now())
	v.publish()
	v.m.mu.Unlock()
	if mustPause {
		v.m.gateway.Pause(v.number, v.endOfPause())
	}
}

// endOfPause returns the end of a pause that begins now, in nanoseconds of CLOCK_BOOTTIME.
func (v *virtualIP) endOfPause() uint64 { return uint64(boottime() + v.m.timing().Lease.Nanoseconds()) }

// addHandoverPart keeps a part of the predecessor's reply.
func (v *virtualIP) addHandoverPart(part *link.HandoverPart) {
	v.m.mu.Lock()
	defer v.m.mu.Unlock()
	switch h := &v.handover; {
	case h.term != part.Term || h.ended: // the reply is late
	case len(part.Batch) == 0:
		h.ended = true
		v.publish()
	case len(h.batches) < maxHandoverBatches:
		h.batches = append(h.batches, part.Batch)
	}
}
