package datapath

import (
	"sync/atomic"
	"time"

	"sttcp/proxy/dataplane/datapath/relay"
	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/types/conn"
)

const (
	// evictEvery is how often Maintain may walk the table because the store is full.
	evictEvery = time.Second
	// evictAfter is how long a client must have stalled its servers before its pages may be evicted.
	evictAfter = time.Second
)

// connWithPages is a connection that has pages in the store.
type connWithPages struct {
	id     conn.ID
	origin clientnet.ID
	pages  int
}

// pageEvictor evicts connections' pages from the store. Only Maintain uses it.
type pageEvictor struct {
	store     *PayloadStore
	vethPair  *relay.VethPair
	shortages *clientnet.Shortages // may be nil
	evictedAt time.Time
}

// evictPages evicts pages from a full store, those of the heaviest client network first, until no client network finds the store
// crowded. The data plane only stops a client network from taking more. Without eviction, a few client networks could each keep half
// of what the others have left.
func (e *pageEvictor) evictPages(now time.Time) error {
	s := e.store
	if now.Sub(e.evictedAt) < evictEvery || !s.isFull() {
		return nil
	}
	e.evictedAt = now
	ranked := clientnet.HeaviestFirst(s.holders(), func(h connWithPages) clientnet.ID { return h.origin }, func(h connWithPages) int { return h.pages })
	if len(ranked) > 0 {
		e.shortages.Record(clientnet.Store, ranked[0].Item.origin)
	}
	for _, each := range ranked {
		hasRoom := s.eighthsFor(each.Left) >= int(planeConstantC_CROWDED_EIGHTHS)
		isBystander := each.Left < ranked[0].Left/2 // do not penalize it for heavier networks whose pages cannot be evicted
		if hasRoom || isBystander {
			break
		}
		if !s.releasePages(each.Item.id) {
			continue
		}
		if err := e.vethPair.Send(relay.Command{ID: each.Item.id, Kind: conn.CommandRecheck}); err != nil {
			return err
		}
	}
	return nil
}

// eighthsFor returns the room of a client network that holds the given number of pages, like room_for in store.h, in eighths of the store.
func (s *PayloadStore) eighthsFor(held int) int {
	size := int(s.pages.MaxEntries())
	free := size - int(planeConstantC_SPARE_PAGES) - int(atomic.LoadInt64(&s.usage.Pages))
	return 8 * (free - held) / size
}

// isFull reports whether the heaviest client network has so little room that its servers receive the smallest window.
func (s *PayloadStore) isFull() bool {
	if used, size := s.fill(); used <= size/4 {
		return false
	}
	var most int32
	for i := range s.usage.OfClientNet {
		most = max(most, atomic.LoadInt32(&s.usage.OfClientNet[i]))
	}
	return s.eighthsFor(int(most)) < int(planeConstantC_FULL_EIGHTHS)
}

func (s *PayloadStore) holders() (all []connWithPages) {
	for i, word := range s.table.bitmaps.establishedSlots() {
		for slot := range slotsIn(i, word) {
			if !s.table.entries[slot].holdsPages() {
				continue
			}
			e := s.table.entries[slot].read()
			client, _ := e.RealClientAddrs()
			all = append(all, connWithPages{conn.ID{Slot: slot, Generation: e.Generation}, clientnet.Of(client.Addr()), e.heldPages()})
		}
	}
	return all
}

// heldPages returns the number of a connection's pages, including those that fall into gaps of a stream.
func (e *tableEntry) heldPages() (pages int) {
	for _, held := range e.Held {
		if held.From != held.To {
			pages += int((held.From%pageSize + held.To - held.From + pageSize - 1) / pageSize)
		}
	}
	return pages
}

// releasePages makes a connection's next step free its pages (drop_stored in core/proof.h) and reports whether it has done so. It spares a
// connection that would lose bytes or its proof.
func (s *PayloadStore) releasePages(id conn.ID) bool {
	e := &s.table.entries[id.Slot]
	seen := e.read()
	if seen.Generation != id.Generation || !seen.canRepeatStored() || !seen.isHeldUpByClient(planeClock()) {
		return false
	}
	next, keepsProof := s.withDigests(id.Slot, seen)
	seen.Lock = daemonLock
	e.lock()
	defer e.unlock()
	if !keepsProof || *e != seen {
		return false
	}
	e.Conn.Proof = next.Conn.Proof
	e.StoreId = 0
	return true
}

// canRepeatStored reports whether both servers can retransmit their stored bytes, and no verdict depends on these bytes.
func (e *tableEntry) canRepeatStored() bool {
	canRepeat := func(l int) bool { return e.HasLeg(l) && e.Conn.Leg[l].Close != conn.CloseReset }
	return e.Conn.Phase == conn.PhaseServing && e.Conn.Proof.State == conn.ProofEqual && canRepeat(0) && canRepeat(1)
}

// isHeldUpByClient reports whether the servers have stopped because the client acknowledges nothing, or has closed its window. Other
// connections free their pages on their own, and an eviction would make them wait for a server's retransmission timeout.
func (e *tableEntry) isHeldUpByClient(now int64) bool {
	c := &e.Conn
	hasStopped := func(l int) bool { return conn.Elapsed(now, c.Leg[l].DataAt) >= evictAfter }
	owesAck := conn.Before(c.Client.Acked, c.Sent.End)
	lacksWindow := conn.Before(c.Client.Edge, c.Sent.End+uint32(c.Client.Mss))
	return hasStopped(0) && hasStopped(1) && (owesAck || lacksWindow)
}
