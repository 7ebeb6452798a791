package datapath

import (
	"sync"

	"sttcp/proxy/dataplane/datapath/relay"
	"sttcp/proxy/types/conn"
)

// RecheckQueue tracks the idle connections that the data plane has yet to recheck. A cursor cycles through the table. A
// service is done when the cursor has made one full cycle since the service was queued.
type RecheckQueue struct {
	table    *connTable
	index    *connIndex
	services *ServiceTable
	vethPair *relay.VethPair

	mu     sync.Mutex     // also held while commands are sent
	cursor int            // number of slots passed since Open
	until  map[uint16]int // by service: the cursor at the end of its round
	end    int            // the highest of these
	wake   chan struct{}  // signals Maintain that rechecks are pending
}

func (q *RecheckQueue) signal() {
	select {
	case q.wake <- struct{}{}:
	default:
	}
}

// Recheck makes the data plane apply a changed policy to the open connections of services. It rechecks busy connections before it returns;
// Maintain rechecks idle connections soon afterwards. Any packet that arrives in the meantime is already handled under the new policy.
func (q *RecheckQueue) Recheck(services ...uint16) error {
	served := map[uint16]bool{}
	for _, id := range services {
		if q.services.Serves(id) {
			served[id] = true
		}
	}
	if len(served) == 0 {
		return nil
	}
	var busy []relay.Command
	q.index.refresh(func(slot uint32, e *tableEntry, _ int64) {
		if served[e.Service] && e.IsLive() && q.table.serves(e.Part()) {
			busy = append(busy, relay.Command{ID: conn.ID{Slot: slot, Generation: e.Generation}, Kind: conn.CommandRecheck})
		}
	})
	err := q.vethPair.Send(busy...)
	for id := range served {
		q.add(id)
	}
	return err
}

// add queues all connections of a service for Maintain. It includes busy connections, because they may have been idle when
// Recheck looked at them.
func (q *RecheckQueue) add(service uint16) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.end = q.cursor + len(q.table.entries)
	q.until[service] = q.end
	q.signal()
}

// send rechecks queued connections. It stops after the given number of commands or of slots, whichever comes first.
func (q *RecheckQueue) send(commands, slots int) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	for end := min(q.end, q.cursor+slots); q.cursor < end && commands > 0; q.cursor++ {
		slot := uint32(q.cursor % len(q.table.entries))
		if e := &q.table.entries[slot]; !q.table.bitmaps.isEstablished(slot) || q.cursor >= q.until[e.Service] || !q.table.serves(e.Part()) {
			continue
		}
		id := conn.ID{Slot: slot, Generation: q.table.entries[slot].read().Generation}
		if err := q.vethPair.Send(relay.Command{ID: id, Kind: conn.CommandRecheck}); err != nil {
			return err
		}
		commands--
	}
	if q.cursor < q.end {
		q.signal()
	}
	return nil
}
