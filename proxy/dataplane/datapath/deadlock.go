package datapath

import (
	"time"

	"sttcp/proxy/types/conn"
)

// deadlockDetector finds the connections whose gate holds the same bytes for conn.GateTimeout. No legitimate wait lasts that long, so this
// is a last resort against unforeseen deadlocks.
//
// A wait for a server that is down is not a deadlock: a direct connection would wait too. Time during which no daemon is running is
// excluded as well.
type deadlockDetector struct {
	table       *connTable
	prev, waits map[conn.ID]gateWait // from the previous and the current round of Maintain
}

// gateWait is a client's wait for the byte with a sequence number.
type gateWait struct {
	next  uint32
	since int64
}

// beginRound forgets the waits that the last round did not see.
func (d *deadlockDetector) beginRound() { d.prev, d.waits = d.waits, map[conn.ID]gateWait{} }

// isDeadlocked records the wait of a connection in this round and reports whether that wait has lasted too long.
func (d *deadlockDetector) isDeadlocked(id conn.ID, e *tableEntry, now int64) bool {
	isDown := func(l int) bool { return e.HasLeg(l) && d.table.serverState(e.Server[l]) == conn.ServerDown }
	if !e.Conn.WaitsAtGate() || isDown(0) || isDown(1) {
		return false
	}
	wait, isKnown := d.prev[id]
	if !isKnown || wait.next != e.Conn.Client.Acked {
		wait = gateWait{e.Conn.Client.Acked, now}
	}
	d.waits[id] = wait
	lagLimit := time.Duration(e.LagLimit) * time.Millisecond
	return conn.Elapsed(now, wait.since) >= max(conn.GateTimeout, 2*lagLimit)
}
