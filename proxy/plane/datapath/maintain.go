package datapath

import (
	"context"
	"errors"
	"sync"
	"time"

	"sttcp/proxy/plane/datapath/relay"
	"sttcp/proxy/types/conn"
)

const (
	// maintainEvery is the interval of Maintain's rounds.
	maintainEvery = 300 * time.Millisecond
	// slowFor is how long Maintain keeps rechecking a connection that has exceeded its lag limit, or whose stateful server is
	// silent. After that, only an endpoint's retransmission triggers a decision.
	slowFor = 5 * time.Second
	// unreachableEvery is the interval at which clients learn that their server is unreachable.
	unreachableEvery = time.Second
	// A server counts as unreachable if it has not replied for as long as ARP and neighbour discovery try to find a host.
	unreachableAfter = 3 * time.Second

	// Maintain rechecks recheckBatch resting connections at a time, with a pause that leaves the processor to the busy ones.
	// It searches for them in at most recheckSearch slots.
	recheckBatch  = 64
	recheckSearch = 8192
	recheckPause  = 4 * time.Millisecond
)

// Maintain does the table's periodic work until ctx ends: rechecks, probes, keep-alives, idle timeouts, and errors
// about unreachable servers. It passes errors to report, and goes on.
func (d *Datapath) Maintain(ctx context.Context, sessions Sessions, report func(error)) {
	tick := time.NewTicker(maintainEvery)
	defer tick.Stop()
	var unreachableAt time.Time
	for {
		var err error
		select {
		case <-ctx.Done():
			return
		case <-d.rechecks.wake:
			err = d.rechecks.send(recheckBatch, recheckSearch)
			time.Sleep(recheckPause)
		case <-d.doubts:
			time.Sleep(2 * clockTick)
			d.index.refresh(nil)
			err = d.runTimers(sessions)
		case now := <-tick.C:
			tellUnreachable := now.Sub(unreachableAt) >= unreachableEvery-maintainEvery/2
			if tellUnreachable {
				unreachableAt = now
			}
			err = d.rechecks.send(recheckBatch, recheckSearch) // continues after an error
			d.index.noteCrowding(d.ports.freeShare())
			err = errors.Join(err, d.relay.Send(d.index.overdueCommands(tellUnreachable)...), d.runTimers(sessions), d.ports.dropUnusedBanks(now))
			err = errors.Join(err, d.store.sweep(now), d.relieveStore(now))
		}
		if err != nil {
			report(err)
		}
	}
}

// overdueCommands refreshes the index, and returns the commands for connections that have waited for too long.
func (x *index) overdueCommands(tellUnreachable bool) (out []relay.Command) {
	x.refresh(func(slot uint32, e *planeEntry, now uint32) {
		if e.isSlow(now) || e.awaitsSilentServer(now) {
			out = append(out, relay.Command{ID: conn.ID{Slot: slot, Generation: e.Generation}, Kind: conn.CommandRecheck})
		}
		if tellUnreachable && x.table.isUnreachable(e, now) {
			out = append(out, relay.Command{ID: conn.ID{Slot: slot, Generation: e.Generation}, Kind: conn.CommandUnreachable})
		}
	})
	return out
}

// isSlow reports whether a connection has just waited for a server for longer than its lag limit. Without a recheck,
// the data plane would decide only when an endpoint retransmits, which can take a minute.
func (e *planeEntry) isSlow(now uint32) bool {
	over := conn.Elapsed(now, e.Conn.WaitingSince) - time.Duration(e.LagLimit)*time.Millisecond
	return e.IsLive() && e.Conn.Waits != 0 && over >= 0 && over <= slowFor
}

// awaitsSilentServer reports whether a stateful server has recently left a probe unanswered. The data plane reports the
// server after two probes. Rechecks keep the probes a second apart; without them, the probes would follow the exponential
// backoff of the endpoints' retransmissions.
func (e *planeEntry) awaitsSilentServer(now uint32) bool {
	isSilent := func(l int) bool {
		leg := &e.Conn.Leg[l]
		return e.HasLeg(l) && leg.Probes > 0 && conn.Elapsed(now, leg.AwaitedAt) <= slowFor
	}
	return e.IsLive() && e.Stateful != 0 && (isSilent(0) || isSilent(1))
}

// isUnreachable reports whether a client should get ICMP "host unreachable", because it has just retransmitted to a silent
// server. On an established connection, the error stops the client's exponential backoff (RFC 6069), so the client continues
// soon after the server is back. During the handshake the error is fatal. So it then requires that all servers are down, and
// that the kernel has failed to resolve their next hops.
func (t *table) isUnreachable(e *planeEntry, now uint32) bool {
	c := &e.Conn
	isSilent := func(l int) bool {
		leg := &c.Leg[l]
		owesAck := e.HasLeg(l) && leg.Awaited != 0 && conn.Before(leg.RcvNxt, c.Client.SndNxt)
		return owesAck && conn.Elapsed(now, leg.AwaitedAt) > unreachableAfter
	}
	isAbsent := func(l int) bool {
		isUnused := !e.HasLeg(l) && c.Spare>>l&1 == 0
		hasNoHop := c.Leg[l].SynAcks == 0 && e.End[l].Hop.Direct == 0
		return isUnused || t.serverState(e.Server[l]) == conn.ServerDown && hasNoHop
	}
	switch {
	case conn.Elapsed(now, e.SeenAt) > unreachableEvery+maintainEvery/2:
		return false
	case c.Phase == conn.PhaseOpening:
		return isAbsent(0) && isAbsent(1) && conn.Elapsed(now, c.OpenedAt) > unreachableAfter
	}
	return c.Phase.IsOpen() && (isSilent(0) || isSilent(1))
}

// recheckQueue tracks the idle connections that the data plane has yet to recheck. A cursor cycles through the table. A
// service is done when the cursor has made one full cycle since the service was queued.
type recheckQueue struct {
	table *table
	relay *relay.Relay

	mu     sync.Mutex     // also held while their commands are sent
	cursor int            // number of slots passed since Open
	until  map[uint16]int // by service: the cursor at the end of its round
	end    int            // the highest of these
	wake   chan struct{}  // signals Maintain that rechecks are pending
}

func (q *recheckQueue) signal() {
	select {
	case q.wake <- struct{}{}:
	default:
	}
}

// Recheck makes the data plane apply a changed policy to the open connections of a service. It rechecks busy connections
// before it returns; Maintain rechecks idle connections soon afterwards. Any packet that arrives meanwhile is already handled
// under the new policy.
func (d *Datapath) Recheck(service uint16) error {
	if !d.Serves(service) {
		return nil
	}
	var busy []relay.Command
	d.index.refresh(func(slot uint32, e *planeEntry, _ uint32) {
		if e.Service == service && e.IsLive() && d.table.serves(e.Part()) {
			busy = append(busy, relay.Command{ID: conn.ID{Slot: slot, Generation: e.Generation}, Kind: conn.CommandRecheck})
		}
	})
	err := d.relay.Send(busy...)
	d.rechecks.add(service)
	return err
}

// add queues all connections of a service for Maintain. It includes busy connections, because they may have been idle when
// Recheck looked at them.
func (q *recheckQueue) add(service uint16) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.end = q.cursor + len(q.table.entries)
	q.until[service] = q.end
	q.signal()
}

// send rechecks queued connections. It stops after the given number of commands or of slots, whichever comes first.
func (q *recheckQueue) send(commands, slots int) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	for end := min(q.end, q.cursor+slots); q.cursor < end && commands > 0; q.cursor++ {
		slot := uint32(q.cursor % len(q.table.entries))
		if e := &q.table.entries[slot]; !q.table.marks.isEstablished(slot) || q.cursor >= q.until[e.Service] || !q.table.serves(e.Part()) {
			continue
		}
		id := conn.ID{Slot: slot, Generation: q.table.entries[slot].read().Generation}
		if err := q.relay.Send(relay.Command{ID: id, Kind: conn.CommandRecheck}); err != nil {
			return err
		}
		commands--
	}
	if q.cursor < q.end {
		q.signal()
	}
	return nil
}
