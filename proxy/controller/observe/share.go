package observe

import (
	"time"

	"sttcp/proxy/support/clientnet"
)

const (
	copyMemory = 128 << 20 // bytes of responses that all connections together may keep
	// When less than leastFreeCopies is free, copies are evicted until freeAfterEviction is free. Evicting in bulk avoids ranking the
	// copies often, which is slow.
	leastFreeCopies, freeAfterEviction = copyMemory / 16, copyMemory / 4

	// When a Flush has taken flushTime, each client network gets only extraTime more. Its other connections wait for the next Flush, so that
	// responses with costly masks do not delay the events of other clients.
	flushTime, extraTime = 20 * time.Millisecond, 2 * time.Millisecond
)

// clientNetOf returns the client network of a proof's client, or the zero value if another connection has reused the slot.
func (o *Observer) clientNetOf(p *connProof) clientnet.ID {
	if p.origin.IsValid() {
		return p.origin
	}
	if c, exists := o.kernel.Lookup(p.id); exists {
		p.origin = clientnet.Of(c.Client.Addr())
	}
	return p.origin
}

// makeRoomForCopies evicts the copies of the heaviest client networks if little of copyMemory is left.
func (o *Observer) makeRoomForCopies() {
	if o.budget.Free >= leastFreeCopies {
		return
	}
	var holders []*connProof
	for _, p := range o.proofs {
		if p.Size() > 0 {
			holders = append(holders, p)
		}
	}
	for i, each := range clientnet.HeaviestFirst(holders, o.clientNetOf, (*connProof).Size) {
		if i == 0 {
			o.Shortages.Record(clientnet.Copies, each.Item.origin)
		}
		if o.budget.Free >= freeAfterEviction {
			return
		}
		each.Item.Evict()
	}
}

// decideFairly calls decide for the open proofs whose client network has not used up its time, and returns the other open proofs.
func (o *Observer) decideFairly(due []*connProof, decide func(*connProof)) (postponed []*connProof) {
	began := time.Now()
	extra := map[clientnet.ID]time.Duration{}
	for _, p := range due {
		switch elapsed := time.Since(began); {
		case p.Conn == nil:
		case elapsed < flushTime:
			decide(p)
		case extra[o.clientNetOf(p)] < extraTime:
			decide(p)
			extra[p.origin] += time.Since(began) - elapsed
		default:
			postponed = append(postponed, p)
		}
	}
	return postponed
}
