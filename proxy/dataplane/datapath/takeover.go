package datapath

import (
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"sttcp/proxy/dataplane/ticket"
	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

// This file has what a gateway asks and tells the Replication around a takeover.
//
// A successor trusts a backup only if the connection's record says that the gate is closed. Pledge and Distrust are the
// two sides of the agreement that makes such a record reliable: see docs/design/cluster.md.

// Pledge tells the data plane that a standby relies on its records until a time. Until then, a gate opens or lets masked text
// pass only after conn.CommandConfirm. An earlier time than that of a former call has no effect. The setting survives the daemon.
func (r *Replication) Pledge(until time.Time) {
	remaining := time.Until(until)
	next := uint64(max(0, exactClock()+remaining))
	pledged := &r.table.globals.PledgedUntil
	for {
		former := atomic.LoadUint64(pledged)
		if former >= next || atomic.CompareAndSwapUint64(pledged, former, next) {
			return
		}
	}
}

// Distrust prepares the takeover of parts whose records deserve only so much trust. It also affects records that arrive later.
// Call it before SetStandby. It ignores parts that this gateway serves already.
func (r *Replication) Distrust(parts []conn.Part, trust replica.Trust) {
	if trust == replica.TrustAll {
		return
	}
	t := r.table
	parts = slices.DeleteFunc(slices.Clone(parts), t.serves)
	r.distrust.mu.Lock()
	defer r.distrust.mu.Unlock()
	for _, part := range parts {
		r.distrust.byPart[part] = trust
	}
	for slot := range r.index.liveSlots().all() {
		e := &t.entries[slot]
		e.lock()
		if slices.Contains(parts, e.Part()) {
			r.distrust.weaken(e)
		}
		e.unlock()
	}
}

// NoteOverlap records that another gateway has served some parts at the same time as this gateway, so that their entries may
// be outdated (recover_if_outdated in replicate.h). It skips stateful and terminated connections: without the lease and the
// worker's sockets, the other gateway cannot have advanced them.
func (r *Replication) NoteOverlap(parts []conn.Part) {
	for slot := range r.table.marks.establishedSlots().all() {
		e := &r.table.entries[slot]
		if slices.Contains(parts, e.Part()) && e.Stateful == 0 && !e.HasTermination() {
			e.Conn.Sent.HadOverlap = 1 // without the lock, which would make a busy connection drop packets
		}
	}
}

// TakeCallers returns and forgets the clients of a part whose connections were terminated by the previous gateway's worker.
// Call it after a takeover.
func (r *Replication) TakeCallers(part conn.Part) []conn.RawTuple { return r.callers.take(part) }

// NoteTransfer tells the standbys the ports of an FTP client's data connection, so that their TakeCallers returns it too. It
// stores them with the worker's direct connection from the address leg, and does nothing if that has ended.
func (r *Replication) NoteTransfer(leg netip.AddrPort, clientPort, gatewayPort uint16) error {
	f := r.table.flows.find(conn.TupleBetween(leg, ticket.Door))
	if f == noFlow {
		return nil
	}
	e := &r.table.entries[f.slot()]
	// The entry's lock would make the connection drop packets. If the slot has just been reused, a client gets a needless ACK.
	e.Transfer = conn.RawTransfer{ClientPort: conn.BigEndian(clientPort), GatewayPort: conn.BigEndian(gatewayPort)}
	return r.commands.SendCommand(conn.ID{Slot: f.slot(), Generation: e.Generation}, conn.Command{Kind: conn.CommandReplicate})
}

// maxSampled limits the connections that SomeClients reads, so that a full table does not slow a takeover.
const maxSampled = 16384

// SomeClients returns the addresses of the clients in some parts, among the first maxSampled connections of the table.
func (r *Replication) SomeClients(parts []conn.Part) []netip.Addr {
	clients := map[netip.Addr]bool{}
	sampled := 0
	for slot := range r.index.liveSlots().all() {
		if e := &r.table.entries[slot]; slices.Contains(parts, e.Part()) {
			client, _ := e.CallerAddrs()
			clients[client.Addr()] = true
		}
		sampled++
		if sampled == maxSampled {
			break
		}
	}
	return slices.Collect(maps.Keys(clients))
}
