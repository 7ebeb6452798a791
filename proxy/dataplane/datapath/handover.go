package datapath

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

// maxExact is the largest number of idle connections that a handover transfers with their exact state. Each connection
// lengthens the pause by some microseconds.
const maxExact = 1 << 16

// handedOver returns the slots whose exact state a handover may transfer. With more than maxExact idle connections, it
// returns only the busy slots. The successor recovers the idle connections as after a crash.
func (ts *ConnTableSync) handedOver(serviceShards []conn.ServiceShard) slotSet {
	ts.index.mu.Lock()
	defer ts.index.mu.Unlock()
	ts.index.refreshLocked(nil)
	slots := slices.Clone(ts.index.busy)
	if ts.index.resting(serviceShards) <= maxExact {
		for i, word := range ts.table.bitmaps.establishedSlots() {
			slots[i] |= word
		}
	}
	return slots
}

// HandOver begins a planned move of some service shards to another gateway. It pauses the service shards until a deadline (see Pause) and
// then yields the complete state of their connections. The batches form a separate stream, for the successor's ApplyHandover.
func (ts *ConnTableSync) HandOver(serviceShards []conn.ServiceShard, until uint64, yield func(batch []byte) bool) {
	for _, serviceShard := range serviceShards {
		ts.roles.Pause(serviceShard, until)
	}
	var b recordBatch
	layout := ts.exact.layout()
	layout.Tag = ts.exactTag()
	b.add(&replica.Batch{Layout: layout})
	for slot := range ts.handedOver(serviceShards).all() {
		e := ts.table.entries[slot].read() // waits for any packet that arrived before the pause
		isExact := e.TakeoverEpoch == ts.table.globals.TakeoverEpoch[e.Part()] && e.Conn.Phase != conn.PhaseRecovering
		isWanted := e.isReplicated() && slices.Contains(serviceShards, e.Part())
		if !e.IsLive() || !isExact || !isWanted {
			continue
		}
		ts.addHeld(&b, slot, &e)
		e, _ = ts.store.withDigests(slot, e) // otherwise the successor would have to abandon the proof
		ts.services.addressToService(&e)
		b.addRecord(ts.exact.encode(slot, &e, planeClock()))
		if len(b) >= batchSize && !b.flush(yield) {
			return
		}
	}
	b.flush(yield)
}

// ApplyHandover writes the connections from another gateway's HandOver to the table, where they continue without recovery.
// Call it after SetStandby has made this gateway active. If it fails, the data plane recovers the connections as after a
// crash.
func (ts *ConnTableSync) ApplyHandover(batch *replica.Batch) error {
	if len(batch.Records) > 0 && batch.Layout.Tag != ts.exactTag() {
		return errors.New("apply handover from another gateway: it uses a different digest key or runs a different version")
	}
	now := planeClock()
	err := ts.exact.decode(batch, now, func(slot uint32, e *tableEntry) error {
		if !e.IsLive() || !e.isReplicated() {
			return errors.New("it is not an open connection that another gateway can continue")
		}
		return ts.continueExactly(slot, e, batch, now)
	})
	if err != nil {
		return fmt.Errorf("apply handover from another gateway: %w", err)
	}
	return nil
}

// continueExactly writes a connection of a handover to the table, under this gateway's takeover epoch.
func (ts *ConnTableSync) continueExactly(slot uint32, e *tableEntry, batch *replica.Batch, now int64) error {
	if int(slot) >= len(ts.table.entries) || !ts.localize(e) {
		return nil // the gateways' configurations differ
	}
	e.TakeoverEpoch = atomic.LoadUint32(&ts.table.globals.TakeoverEpoch[e.Part()])
	if own := ts.table.entries[slot].read(); own.IsLive() && own.TakeoverEpoch == e.TakeoverEpoch-1 {
		return nil // this gateway forwarded its packets as a standby, so the incoming state is out of date
	}
	if c := &e.Conn; c.Phase.IsOpen() { // after its pause, the other gateway forwards packets that still reach it
		c.OpenedAt = now
		c.Gate.IsOpenElsewhere = conn.Flag(c.Gate.Status == conn.GateOpen)
		e.WaitCause = conn.WaitTakeover
		e.WaitsSince = now
		if c.Takeover == conn.TakeoverNone {
			c.Takeover = conn.TakeoverSettled
		}
	}
	restartWaits(&e.Conn, now)
	return ts.write(slot, e, batch)
}

// restartWaits restarts the timeouts of servers that lag or are silent. The fault may have been in the previous gateway's
// path to these servers, which is one of the reasons for a handover.
func restartWaits(c *conn.RawConn, now int64) {
	for l := range c.Leg {
		leg := &c.Leg[l]
		leg.Probes = 0
		if leg.Awaited != 0 {
			leg.AwaitedAt = now
		}
		if leg.Lag != conn.LagNone {
			leg.Lag = conn.LagBehind
			leg.BehindAt = now
		}
	}
}

// exactTag hashes connVersion and the digest key. A handover can transfer exact state only between gateways with the same tag.
func (ts *ConnTableSync) exactTag() uint64 {
	sum := sha256.Sum256(fmt.Append(nil, connVersion, ts.table.key))
	return binary.BigEndian.Uint64(sum[:])
}
