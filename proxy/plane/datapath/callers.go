package datapath

import (
	"maps"
	"net/netip"
	"slices"
	"sync"

	"sttcp/proxy/plane/ticket"
	"sttcp/proxy/types/conn"
)

// This file finds the clients that the gateway must notify after a takeover.

// callers tracks the clients whose TCP connections are terminated by another gateway's worker, as with TLS. Such connections
// do not survive that gateway.
type callers struct {
	mu     sync.Mutex
	bySlot map[uint32]caller
}

type caller struct {
	part     conn.Part
	tuple    conn.RawTuple
	transfer conn.RawTransfer // zero unless the client has had an FTP data connection
}

// hasCallerHere reports whether the connection serves a client of this gateway's worker.
func (e *planeEntry) hasCallerHere() bool { return e.HasTermination() && e.IsLive() && !e.isOrphan() }

// note adds or removes a slot's caller, according to a record from another gateway.
func (c *callers) note(slot uint32, record *planeEntry, hasCaller bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if hasCaller {
		c.bySlot[slot] = caller{record.Part(), record.CallerTuple(), record.Transfer}
	} else {
		delete(c.bySlot, slot)
	}
}

// take removes and returns the callers of a part, without duplicates. One caller can occupy a slot for each server.
func (c *callers) take(part conn.Part) []conn.RawTuple {
	c.mu.Lock()
	defer c.mu.Unlock()
	taken := map[conn.RawTuple]bool{}
	for slot, each := range c.bySlot {
		if each.part != part {
			continue
		}
		delete(c.bySlot, slot)
		taken[each.tuple] = true
		if each.transfer.ClientPort != 0 {
			data := each.tuple
			data.Sport = each.transfer.ClientPort
			data.Dport = each.transfer.GatewayPort
			taken[data] = true
		}
	}
	return slices.Collect(maps.Keys(taken))
}

// TakeCallers returns and forgets the clients of a part whose connections were terminated by the previous gateway's worker.
// Call it after a takeover.
func (r *Replication) TakeCallers(part conn.Part) []conn.RawTuple { return r.callers.take(part) }

// NoteTransfer tells the standbys the ports of an FTP client's data connection, so that their TakeCallers returns it too. It
// stores them with the worker's direct connection from the address leg, and does nothing if that has ended.
func (r *Replication) NoteTransfer(leg netip.AddrPort, clientPort, gatewayPort uint16) error {
	f := r.d.table.flows.find(conn.TupleBetween(leg, ticket.Door))
	if f == noFlow {
		return nil
	}
	e := &r.d.table.entries[f.slot()]
	// The entry's lock would make the connection drop packets. If the slot has just been reused, a client gets a needless ACK.
	e.Transfer = conn.RawTransfer{ClientPort: conn.BigEndian(clientPort), GatewayPort: conn.BigEndian(gatewayPort)}
	return r.d.SendCommand(conn.ID{Slot: f.slot(), Generation: e.Generation}, conn.Command{Kind: conn.CommandReplicate})
}

// maxSampled limits the connections that SomeClients reads, so that a full table does not slow a takeover.
const maxSampled = 16384

// SomeClients returns the addresses of the clients in some parts, among the first maxSampled connections of the table.
func (r *Replication) SomeClients(parts []conn.Part) []netip.Addr {
	clients := map[netip.Addr]bool{}
	sampled := 0
	for slot := range r.d.index.liveSlots().all() {
		if e := &r.d.table.entries[slot]; slices.Contains(parts, e.Part()) {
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
