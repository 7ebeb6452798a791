package datapath

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

// This file writes other gateways' connections to the table.

// Apply writes a batch of another gateway's connections to the table. It does not overwrite a connection whose packets this
// gateway has handled since a takeover. If it returns replica.ErrNoRoom, it has written the connections that fit. After any
// other error it has written nothing.
func (ts *ConnTableSync) Apply(batch *replica.Batch) error {
	now := monotonic()
	err := ts.replicated.decode(batch, now, checkReplicated)
	if err != nil {
		return fmt.Errorf("apply connections from another gateway: %w", err)
	}
	if batch.Inventory != nil {
		ts.applyInventory(batch.Inventory)
	}
	ts.outdatedShards.mu.RLock()
	defer ts.outdatedShards.mu.RUnlock()
	var noRoom error
	err = ts.replicated.decode(batch, now, func(slot uint32, e *tableEntry) error {
		e.SeenAt = now
		e.TakeoverEpoch = otherEpoch
		wasTerminated := e.HasTermination()
		fits := int(slot) < len(ts.table.entries)
		if fits && ts.localize(e) { // otherwise the gateways' configurations differ
			bypassesWorker := !wasTerminated && e.hasRealClientHere() // see adoptFTP
			ts.remoteClients.record(slot, e, bypassesWorker || slices.Contains(batch.CallerSlots, slot))
			ts.outdatedShards.weaken(e) // the record may have been in flight since before a takeover
			noRoom = cmp.Or(noRoom, ts.write(slot, e, batch))
		}
		if !fits && e.IsLive() {
			noRoom = replica.ErrNoRoom
		}
		return nil
	})
	return cmp.Or(err, noRoom)
}

// checkReplicated returns an error for a connection that no other gateway can continue.
func checkReplicated(_ uint32, e *tableEntry) error {
	if e.IsLive() && !e.isReplicated() {
		return errors.New("it is not a connection that another gateway can continue")
	}
	return nil
}

func (ts *ConnTableSync) applyInventory(inventory *replica.Inventory) {
	slots := inventory.Slots
	serviceShards := map[conn.ServiceShard]bool{}
	ts.services.mu.Lock()
	for _, at := range inventory.Services {
		if serviceShard, ok := ts.services.serviceShardAt(at.AddrPort()); ok && !ts.table.serves(serviceShard) {
			serviceShards[serviceShard] = true
			ts.conflicts.dropServiceShard(serviceShard) // the snapshot restores those that still exist
			ts.remoteClients.take(serviceShard)
		}
	}
	ts.services.mu.Unlock()
	for slot := range ts.index.liveSlots().all() {
		if e := &ts.table.entries[slot]; !slotSet(slots).has(slot) && serviceShards[e.Part()] {
			e.lock()
			ts.ports.free(slot, e)
			e.Conn.SetPhase(conn.PhaseClosed)
			ts.store.recordEnded(e)
			clear(e.Held[:]) // otherwise the pages would be credited to the slot's next connection
			e.unlock()
			ts.table.recordWritten(slot)
		}
	}
}

// localize sets the fields of a connection that depend on this gateway's configuration. It returns false if
// the service is not configured.
func (ts *ConnTableSync) localize(e *tableEntry) bool {
	_, to := e.RealClientAddrs()
	ts.services.mu.Lock()
	defer ts.services.mu.Unlock()
	s, ok := ts.services.at(to)
	if !ok {
		return false
	}
	e.Service = s.ID
	e.Source = uint8(e.sourceMode())
	if s.IsFTP {
		s.adoptFTP(e)
	}
	if e.Shard, ok = ts.services.shardOf(&s, e); !ok {
		if e.Shard, ok = s.unknownShard(); !ok {
			return false
		}
	}
	e.Stateful = conn.Flag(s.Stateful)
	e.LagLimit = uint32(cmp.Or(s.LagLimit, defaultLagLimit).Milliseconds())
	e.Mss = min(cmp.Or(s.MSS, defaultMSS), e.Conn.Client.Mss)
	for i := range e.End {
		e.End[i].Hop.Until = e.SeenAt - hopExpired
	}
	for l := range e.Server {
		s.identifyServer(e, l)
	}
	return true
}

// adoptFTP prepares another gateway's FTP connection to become an orphan. This gateway must reset it after a takeover, or the server would
// keep a file locked that the client wants to resume. The record may also come from a gateway whose configuration still has plain TCP at
// this port. That connection must end too, because nothing would keep track of its writes.
func (s *Service) adoptFTP(e *tableEntry) {
	e.RealClient = e.RealClientTuple()
	e.Termination = conn.TerminationDirect
	e.Source = uint8(s.Source) // sourceMode cannot tell, because these legs never have the client's port
}

// identifyServer sets the server of leg l of another gateway's connection.
func (s *Service) identifyServer(e *tableEntry, l int) {
	_, at := e.End[l].To.AddrPorts()
	i := slices.IndexFunc(s.Servers, func(x Server) bool {
		fitsPort := x.Port == 0 || x.Port == at.Port() || e.IsFtpData != 0
		return x.Address == at.Addr() && fitsPort
	})
	if i < 0 {
		e.Server[l] = maxServerID // a placeholder, because this server is not configured here
		return
	}
	e.Server[l] = s.Servers[i].ID
	e.End[l].Hop.Ifindex = uint32(s.Servers[i].Interface)
}

// IdentifyServers retries the lookup of servers whose addresses were unknown here when their connections were replicated.
// Call it when a server's host name resolves to a new address, because the other gateway may have seen the change first.
func (ts *ConnTableSync) IdentifyServers() {
	ts.services.mu.Lock()
	services := ts.services.byID // SetServices replaces the map
	ts.services.mu.Unlock()
	for slot := range ts.index.liveSlots().all() {
		e := &ts.table.entries[slot]
		if !slices.Contains(e.Server[:], maxServerID) {
			continue
		}
		e.lock()
		s := services[e.Service]
		for l, server := range e.Server {
			if server == maxServerID {
				s.identifyServer(e, l)
			}
		}
		e.unlock()
		ts.table.recordWritten(slot)
	}
}

// write stores a connection from another gateway's batch in the table, unless this gateway has forwarded packets of the
// connection in that slot.
func (ts *ConnTableSync) write(slot uint32, next *tableEntry, batch *replica.Batch) error {
	if err := ts.ports.addPortRangesOf(next); err != nil {
		return fmt.Errorf("%w: %w", replica.ErrNoRoom, err)
	}
	if next.IsLive() && ts.hasLostPort(slot, next) {
		return nil // its servers' packets could not reach it
	}
	e := &ts.table.entries[slot]
	e.lock()
	if next.HasTermination() {
		next.orphan(slot)
	}
	old := *e
	same := old.Generation > 0 && old.RealClientTuple() == next.RealClientTuple() && old.Conn.Client.Iss == next.Conn.Client.Iss
	isOwn := ts.table.isForwardedHere(&old) && (same || old.IsLive())
	ts.conflicts.record(slot, next.Part(), isOwn && !same && next.IsLive())
	if isOwn || isLateEnd(next, &old) {
		e.unlock()
		return nil
	}
	next.Generation = old.Generation
	next.Lock = old.Lock
	if !same {
		next.Generation++
	}
	ts.ports.free(slot, &old)
	*e = *next
	ts.ports.claim(slot, next)
	e.unlock()
	ts.followWrite(slot, &old, next)
	ts.held.replace(slot, batch)
	return nil
}

// followWrite updates the bitmaps, counters, allocators and flow table after a replicated record has replaced a slot's entry.
func (ts *ConnTableSync) followWrite(slot uint32, old, next *tableEntry) {
	same := old.Generation == next.Generation
	ts.table.recordWritten(slot)
	ts.store.recordEnded(old)
	share, needsLoads := ts.services.accountingOf(next.Part())
	if needsLoads {
		_ = recount(ts.index.recounter, int(slot/wordSlots), bitOf(slot)) // the next refresh of the index tries again
	}
	if !same {
		ts.table.avoidSlotsAfter(slot, share)
	}
	if !same && !ts.table.serves(next.Part()) {
		ts.ports.avoidAfter(next)
	}
	hasJoined := old.End[0].To != next.End[0].To || old.End[1].To != next.End[1].To
	isOrphaned := old.End[conn.Client].To != next.End[conn.Client].To
	if !same || hasJoined || isOrphaned {
		ts.table.flows.remove(slot, old)
		if next.IsLive() {
			ts.table.flows.add(slot, next)
		}
	}
}

// isLateEnd reports whether a record closes a connection whose slot another shard has reused since. Such a record must not
// overwrite the new connection. Two gateways send records for the same slot if the list of shards changed while the old
// connection was open.
func isLateEnd(record, inSlot *tableEntry) bool {
	isEnd := record.isReplicated() && !record.IsLive()
	return isEnd && inSlot.IsLive() && inSlot.Shard != record.Shard
}

// hasLostPort reports whether a replicated connection has arrived so late that this gateway has already given one of its
// ports to a local connection.
func (ts *ConnTableSync) hasLostPort(slot uint32, e *tableEntry) bool {
	return slices.ContainsFunc(ts.ports.portsOf(e), func(p sourcePort) bool {
		other := ts.ports.otherUser(p, slot)
		return other != nil && ts.table.isForwardedHere(other)
	})
}
