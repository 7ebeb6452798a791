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

// This file contains the ConnTableSync methods that a gateway calls around a takeover.
//
// A successor trusts a backup only if the connection's record says that the gate is closed. SyncPromise and Distrust are the
// two sides of the agreement that makes such a record reliable: see cluster/insync.

// SyncPromise tells the data plane that a standby relies on its records until the given time. Until then, a gate opens or lets masked text
// pass only after conn.CommandConfirm. The deadline never moves backward. The setting survives a restart of the daemon.
func (ts *ConnTableSync) SyncPromise(until time.Time) {
	remaining := time.Until(until)
	next := uint64(max(0, exactClock()+remaining))
	promised := &ts.table.globals.PromisedUntil
	for {
		prev := atomic.LoadUint64(promised)
		if prev >= next || atomic.CompareAndSwapUint64(promised, prev, next) {
			return
		}
	}
}

// Distrust prepares for the takeover of service shards whose records can be trusted only to the given level. It also affects records that
// arrive later. Call it before SetStandby. It ignores service shards that this gateway already serves.
func (ts *ConnTableSync) Distrust(serviceShards []conn.ServiceShard, trust replica.TrustLevel) {
	if trust == replica.TrustAll {
		return
	}
	t := ts.table
	serviceShards = slices.DeleteFunc(slices.Clone(serviceShards), t.serves)
	ts.outdatedShards.mu.Lock()
	defer ts.outdatedShards.mu.Unlock()
	for _, serviceShard := range serviceShards {
		ts.outdatedShards.byServiceShard[serviceShard] = trust
	}
	for slot := range ts.index.liveSlots().all() {
		e := &t.entries[slot]
		e.lock()
		if slices.Contains(serviceShards, e.Part()) {
			ts.outdatedShards.weaken(e)
		}
		e.unlock()
	}
}

// RecordOverlap records that another gateway served the given service shards at the same time as this gateway, so that their entries may be
// outdated (recover_if_outdated in replicate.h). It skips stateful and terminated connections: without the lease and the worker's sockets,
// the other gateway cannot have advanced them.
func (ts *ConnTableSync) RecordOverlap(serviceShards []conn.ServiceShard) {
	for slot := range ts.table.bitmaps.establishedSlots().all() {
		e := &ts.table.entries[slot]
		if slices.Contains(serviceShards, e.Part()) && e.Stateful == 0 && !e.HasTermination() {
			e.Conn.Sent.HadOverlap = 1 // without the lock, which would make a busy connection drop packets
		}
	}
}

// TakeRealClients returns and forgets the clients of a service shard whose connections were terminated by the previous gateway's worker.
// Call it after a takeover.
func (ts *ConnTableSync) TakeRealClients(serviceShard conn.ServiceShard) []conn.RawTuple {
	return ts.remoteClients.take(serviceShard)
}

// RecordTransfer tells the standbys the ports of an FTP client's data connection, so that their TakeRealClients returns it too. It stores
// them with the worker's direct connection from the address leg and does nothing if that connection has ended.
func (ts *ConnTableSync) RecordTransfer(leg netip.AddrPort, clientPort, gatewayPort uint16) error {
	f := ts.table.flows.find(conn.TupleBetween(leg, ticket.Rendezvous))
	if f == noFlow {
		return nil
	}
	e := &ts.table.entries[f.slot()]
	// The entry's lock would make the connection drop packets. If the slot has just been reused, a client receives a needless ACK.
	e.Transfer = conn.RawTransfer{ClientPort: conn.BigEndian(clientPort), GatewayPort: conn.BigEndian(gatewayPort)}
	return ts.commands.SendCommand(conn.ID{Slot: f.slot(), Generation: e.Generation}, conn.Command{Kind: conn.CommandReplicate})
}

// maxSampled limits the connections that SomeClients reads, so that a full table does not slow a takeover.
const maxSampled = 16384

// SomeClients returns the addresses of the clients in some service shards, among the first maxSampled connections of the table.
func (ts *ConnTableSync) SomeClients(serviceShards []conn.ServiceShard) []netip.Addr {
	clients := map[netip.Addr]bool{}
	sampled := 0
	for slot := range ts.index.liveSlots().all() {
		if e := &ts.table.entries[slot]; slices.Contains(serviceShards, e.Part()) {
			client, _ := e.RealClientAddrs()
			clients[client.Addr()] = true
		}
		sampled++
		if sampled == maxSampled {
			break
		}
	}
	return slices.Collect(maps.Keys(clients))
}
