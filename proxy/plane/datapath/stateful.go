package datapath

import (
	"sync/atomic"
	"time"

	"sttcp/proxy/types/conn"
)

// settle is how long after the end of a connection the servers' last acknowledgements can arrive.
const settle = time.Second

// Active returns the server whose responses the clients of a stateful service get, or NoServer. The data plane keeps
// this state while no daemon runs. It changes it to NoServer if the active server may have lost data.
func (d *Datapath) Active(service uint16) uint16 {
	if service > maxID || d.table.globals.Silence[service].Slot != 0 {
		return NoServer
	}
	return d.table.globals.Active[service] - 1
}

// activate stores the active server. The caller has checked the service's number.
func (t *table) activate(service, server uint16) {
	t.globals.Active[service] = server + 1 // NoServer is stored as 0
	t.globals.Silence[service].Slot = 0
}

// SetFrozen starts or ends a freeze of a service. During a freeze the data plane forwards no new data of
// clients, and their window is 0.
func (d *Datapath) SetFrozen(service uint16, frozen bool) (wasFrozen bool) {
	service &= maxID
	wasFrozen = d.table.globals.Frozen[service] != 0
	if !wasFrozen {
		d.table.globals.Unsettled[service] = 1
	}
	d.table.globals.Frozen[service] = conn.Flag(frozen)
	return wasFrozen
}

// Settle records that the servers of a frozen service have answered all requests, so that their data can be copied.
func (d *Datapath) Settle(service uint16) { d.table.globals.Unsettled[service&maxID] = 0 }

// IsSettled reports whether the data of a frozen service are still safe to copy: Settle was called during this freeze, and
// since then no client has got a response, and no other gateway has served the service. The data plane tracks this even while
// no daemon runs.
func (d *Datapath) IsSettled(service uint16) bool {
	return d.table.globals.Frozen[service&maxID] != 0 && d.table.globals.Unsettled[service&maxID] == 0
}

// setStateful applies a change of the setting `stateful` to a service's open connections.
func (t *table) setStateful(service uint16, isStateful bool) {
	for slot := range t.entries {
		if e := &t.entries[slot]; e.Service == service && e.IsLive() {
			e.lock()
			if e.Service == service {
				e.Stateful = conn.Flag(isStateful)
			}
			e.unlock()
		}
	}
}

// SetGate opens or closes the gate of a stateful service, and returns the previous setting. While the gate is open, responses
// do not wait for the backup. Open it once the backup is marked as diverged on disk. The setting survives a restart of the
// daemon.
func (d *Datapath) SetGate(service uint16, open bool) (wasOpen bool) {
	c := &d.table.globals.Comparison[service&maxID]
	wasOpen = c.GateOpen != 0
	c.GateOpen = conn.Flag(open)
	return wasOpen
}

// Table returns the name of the connection table, which is unique among all tables on all hosts.
func (d *Datapath) Table() string { return d.name }

// Missed returns the number of closed connections on which a stateful server has missed client data: the other server has
// acknowledged the data, and this server has not. settling counts the connections that closed less than a second ago, for
// which the outcome is still open. The data plane also counts while no daemon runs.
func (d *Datapath) Missed(server uint16) (missed, settling int) {
	if server > maxServerID {
		return 0, 0
	}
	d.index.eachEnded(server, func(_ uint32, e *planeEntry, leg int, settled bool) {
		switch lacks := e.lacksData(leg); {
		case settled && lacks:
			missed++
		case !settled && (lacks || e.owesResponse(leg)):
			settling++
		}
	})
	return missed + int(atomic.LoadUint32(&d.table.globals.Missed[server])), settling // read last: reused slots add to it
}

// ClearMissed resets the number of missed connections that Missed returns for a server.
func (d *Datapath) ClearMissed(server uint16) {
	if server > maxServerID {
		return
	}
	d.index.eachEnded(server, func(slot uint32, ended *planeEntry, leg int, settled bool) {
		if settled && ended.lacksData(leg) {
			d.table.evictEnded(conn.ID{Slot: slot, Generation: ended.Generation}, leg)
		}
	})
	atomic.StoreUint32(&d.table.globals.Missed[server], 0)
}

// dropEnded makes Missed ignore all closed connections of a server, also those that have not settled. The server
// returns with a copy of the data, which contains what it has missed.
func (d *Datapath) dropEnded(server uint16) {
	d.index.eachEnded(server, func(slot uint32, ended *planeEntry, leg int, _ bool) {
		d.table.evictEnded(conn.ID{Slot: slot, Generation: ended.Generation}, leg)
	})
	atomic.StoreUint32(&d.table.globals.Missed[server], 0)
}

// evictEnded marks a leg of a closed connection as evicted, so that Missed ignores it.
func (t *table) evictEnded(id conn.ID, leg int) {
	e := &t.entries[id.Slot]
	e.lock()
	defer e.unlock()
	if e.Generation == id.Generation {
		e.Conn.Leg[leg].State = conn.LegEvicted
	}
}

// eachEnded calls do for a server's leg in each closed connection on which some server may have missed data. Connections
// whose slots were reused are counted in globals.Missed instead.
func (x *index) eachEnded(server uint16, do func(slot uint32, e *planeEntry, leg int, settled bool)) {
	x.refresh(func(slot uint32, e *planeEntry, now uint32) {
		for l := range e.Conn.Leg {
			if !e.IsLive() && e.Server[l] == server && e.wasInSync(l) {
				do(slot, e, l, conn.Elapsed(now, e.SeenAt) >= settle)
			}
		}
	})
}

// mayHaveMissed reports whether a server lacks data of a closed connection, or may still be working on them.
func (e *planeEntry) mayHaveMissed(leg int, now uint32) bool {
	return e.lacksData(leg) || e.wasInSync(leg) && e.owesResponse(leg) && conn.Elapsed(now, e.SeenAt) < settle
}

// lacksData reports whether a server lacks data of the client that the other one has, like lacking_legs in conn.h.
func (e *planeEntry) lacksData(leg int) bool {
	c := &e.Conn
	has := c.Leg[leg].RcvNxt
	return e.wasInSync(0) && e.wasInSync(1) && conn.Before(has, c.Leg[1-leg].RcvNxt) && conn.Before(has, e.EndOfRequests())
}

// owesResponse reports whether a leg's server has sent less of the response than the client has.
func (e *planeEntry) owesResponse(leg int) bool {
	wasRefused := e.Conn.Sent.Iss == 0
	return !wasRefused && conn.Before(e.Conn.Leg[leg].SndNxt, e.Conn.Sent.End)
}
