package datapath

import (
	"maps"
	"slices"
	"sync"

	"sttcp/proxy/types/conn"
)

// This file finds the clients that the gateway must notify after a takeover.

// peerTerminatedClients tracks the clients whose TCP connections are terminated by another gateway's worker, as with TLS. Such connections
// do not survive that gateway.
type peerTerminatedClients struct {
	mu     sync.Mutex
	bySlot map[uint32]peerTerminatedClient
}

type peerTerminatedClient struct {
	serviceShard conn.ServiceShard
	tuple        conn.RawTuple
	transfer     conn.RawTransfer // zero unless the client has had an FTP data connection
}

// hasRealClientHere reports whether the connection serves a client of this gateway's worker.
func (e *tableEntry) hasRealClientHere() bool {
	return e.HasTermination() && e.IsLive() && !e.isOrphan()
}

// record adds or removes a slot's real client, according to a record from another gateway.
func (c *peerTerminatedClients) record(slot uint32, record *tableEntry, hasRealClient bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if hasRealClient {
		c.bySlot[slot] = peerTerminatedClient{record.Part(), record.RealClientTuple(), record.Transfer}
	} else {
		delete(c.bySlot, slot)
	}
}

// take removes and returns the real clients of a service shard, without duplicates. One real client can occupy a slot for each server.
func (c *peerTerminatedClients) take(serviceShard conn.ServiceShard) []conn.RawTuple {
	c.mu.Lock()
	defer c.mu.Unlock()
	taken := map[conn.RawTuple]bool{}
	for slot, each := range c.bySlot {
		if each.serviceShard != serviceShard {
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
