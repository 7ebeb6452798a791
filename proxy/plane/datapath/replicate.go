package datapath

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

// otherTenure is the tenure of connections that another gateway serves (replicate.h).
const otherTenure = 1<<32 - 1

// Replication sends the table's connections to other gateways, and writes theirs to the table. Its methods may be called
// concurrently, except as Changes says.
type Replication struct {
	d                 *Datapath
	replicated, exact *codec // for standbys, and for the successor in a handover
	conflicts         conflicts
	callers           callers
	distrust          distrust
}

func newReplication(d *Datapath, l layout) *Replication {
	return &Replication{
		d: d, replicated: newCodec(l, replicatedParts), exact: newCodec(l, exactParts),
		conflicts: conflicts{bySlot: map[uint32]conn.Part{}},
		callers:   callers{bySlot: map[uint32]caller{}},
		distrust:  distrust{byPart: map[conn.Part]replica.Trust{}},
	}
}

// Replication returns the object that exchanges the table's connections with other gateways.
func (d *Datapath) Replication() *Replication { return d.replication }

// Changes yields batches with the connections whose replicated state has changed since the last call, for Apply on other
// gateways. Changes and Snapshot must not run at the same time, but Changes may run while Snapshot's yield waits.
func (r *Replication) Changes(yield func(batch []byte) bool) {
	var b batch
	for i := range r.d.table.marks.markedWords(func(s *planeSummary) *uint64 { return &s.Changed }, nil) {
		// The data plane marks a connection after it has changed it. If it does so right now, the connection
		// is read again at the next call.
		r.addConnections(&b, i, atomic.SwapUint64(&r.d.table.marks.bits[i].Changed, 0))
		if len(b) >= batchSize && !b.flush(yield) {
			return
		}
	}
	b.flush(yield)
}

// Snapshot yields batches with all connections that this gateway serves. The receiver also closes, in its own table, any
// connections of the same parts that the snapshot lacks. A replication stream must begin with the first batch, which
// describes the records' layout.
func (r *Replication) Snapshot(yield func(batch []byte) bool) {
	inventory := r.inventory()
	var b batch
	b.add(&replica.Batch{Layout: r.replicated.layout(), Inventory: inventory})
	for i, w := range inventory.Slots {
		r.addConnections(&b, i, r.servedIn(i, w)) // another gateway may have taken over since the inventory
		if len(b) >= batchSize && !b.flush(yield) {
			return
		}
	}
	b.flush(yield)
}

// inventory lists what a snapshot covers: the parts that this gateway serves, each identified by an address, and a bitmap of
// their connections' slots.
func (r *Replication) inventory() *replica.Inventory {
	d := r.d
	inventory := &replica.Inventory{Slots: d.index.refreshedEstablishedSlots()}
	for i, word := range inventory.Slots {
		inventory.Slots[i] = r.servedIn(i, word)
	}
	d.services.mu.Lock()
	defer d.services.mu.Unlock()
	for _, s := range d.services.byID {
		for _, part := range s.parts() {
			if d.table.serves(part) && len(s.Destinations) > 0 {
				inventory.Services = append(inventory.Services, replica.NewEndpoint(s.addressOf(part)))
			}
		}
	}
	return inventory
}

// servedIn returns those bits of word i of a bitmap whose connections this gateway serves.
func (r *Replication) servedIn(i int, word uint64) uint64 {
	for slot := range slotsIn(i, word) {
		if !r.d.table.serves(r.d.table.entries[slot].Part()) {
			word &^= bitOf(slot)
		}
	}
	return word
}

// addConnections adds records for connections of a word of the bitmap: those whose bits are set.
func (r *Replication) addConnections(b *batch, word int, set uint64) {
	now := monotonic()
	for slot := range slotsIn(word, set) {
		e := r.d.table.entries[slot].read()
		if e.hasCallerHere() {
			b.add(&replica.Batch{CallerSlots: []uint32{slot}})
		}
		if e.IsDirect() && r.d.services.get(e.Service).IsFTP {
			e.Termination = conn.TerminationClients // a successor needs the record to reset the leg; adoptFTP reverses this
		}
		if !e.isReplicated() {
			e.Conn.SetPhase(conn.PhaseClosed) // the record only names the caller, and ends the slot's former connection
		}
		if !e.Conn.IsDetached() {
			e.Conn.Sent.End = 0 // the number would soon be outdated, so a successor asks the endpoints
		}
		r.d.services.addressToService(&e)
		b.addRecord(r.replicated.encode(slot, &e, now))
	}
}

// Version returns a hash of a connection's replicated state. Changes has either yielded that state already, or will yield it.
func (r *Replication) Version(id conn.ID) uint32 { return r.d.table.entries[id.Slot].read().Replicated }

// IsServed reports whether this gateway serves a connection. Like Version, it waits for the end of the data plane's current step,
// so Changes will yield the state that an earlier event has shown.
func (r *Replication) IsServed(id conn.ID) bool {
	e := r.d.table.entries[id.Slot].read()
	return e.Generation == id.Generation && r.d.table.serves(e.Part())
}

// Find returns the connection in a slot. isLive is true if the connection is open, and first has the first sequence numbers
// of its request and response streams. The slot may be out of range.
func (d *Datapath) Find(slot uint32, first [2]uint32) (id conn.ID, part conn.Part, isLive bool) {
	if int(slot) >= len(d.table.entries) {
		return id, 0, false
	}
	e := d.table.entries[slot].read()
	isSame := first == [2]uint32{e.Conn.Client.Iss + 1, e.Conn.Sent.Iss + 1}
	return conn.ID{Slot: slot, Generation: e.Generation}, e.Part(), isSame && e.IsLive()
}

// Apply writes a batch of another gateway's connections to the table. It does not overwrite a connection whose packets this
// gateway has handled since a takeover. If it returns replica.ErrNoRoom, it has written the connections that fit. After any
// other error it has written nothing.
func (r *Replication) Apply(batch *replica.Batch) error {
	now := monotonic()
	err := r.replicated.decode(batch, now, checkReplicated)
	if err != nil {
		return fmt.Errorf("apply connections of another gateway: %w", err)
	}
	if batch.Inventory != nil {
		r.applyInventory(batch.Inventory)
	}
	r.distrust.mu.RLock()
	defer r.distrust.mu.RUnlock()
	var noRoom error
	err = r.replicated.decode(batch, now, func(slot uint32, e *planeEntry) error {
		e.SeenAt = now
		e.Tenure = otherTenure
		wasTerminated := e.HasTermination()
		fits := int(slot) < len(r.d.table.entries)
		if fits && r.localize(e) { // otherwise the gateways' configurations differ
			bypassesWorker := !wasTerminated && e.hasCallerHere() // see adoptFTP
			r.callers.note(slot, e, bypassesWorker || slices.Contains(batch.CallerSlots, slot))
			r.applyDistrust(e) // the record may have been on its way since before a takeover
			noRoom = cmp.Or(noRoom, r.write(slot, e))
		}
		if !fits && e.IsLive() {
			noRoom = replica.ErrNoRoom
		}
		return nil
	})
	return cmp.Or(err, noRoom)
}

// checkReplicated returns an error for a connection that no other gateway can continue.
func checkReplicated(_ uint32, e *planeEntry) error {
	if e.IsLive() && !e.isReplicated() {
		return errors.New("it is no connection that another gateway can continue")
	}
	return nil
}

// localize sets the fields of a connection that depend on this gateway's configuration. It returns false if
// the service is not configured.
func (r *Replication) localize(e *planeEntry) bool {
	_, to := e.CallerAddrs()
	r.d.services.mu.Lock()
	defer r.d.services.mu.Unlock()
	s, ok := r.d.services.at(to)
	if !ok {
		return false
	}
	e.Service = s.ID
	e.Source = uint8(e.sourceMode())
	if s.IsFTP {
		s.adoptFTP(e)
	}
	if e.Shard, ok = r.d.services.shardOf(&s, e); !ok {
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

// identifyServer sets the server of leg l of another gateway's connection.
func (s *Service) identifyServer(e *planeEntry, l int) {
	_, at := e.End[l].To.AddrPorts()
	i := slices.IndexFunc(s.Servers, func(x Server) bool {
		fitsPort := x.Port == 0 || x.Port == at.Port() || e.IsFtpData != 0
		return x.Address == at.Addr() && fitsPort
	})
	if i < 0 {
		e.Server[l] = maxServerID // number of no server, because this one is not configured here
		return
	}
	e.Server[l] = s.Servers[i].ID
	e.End[l].Hop.Ifindex = uint32(s.Servers[i].Interface)
}

// IdentifyServers retries the lookup of servers whose addresses were unknown here when their connections were replicated.
// Call it when a server's host name resolves to a new address, because the other gateway may have seen the change first.
func (r *Replication) IdentifyServers() {
	d := r.d
	d.services.mu.Lock()
	services := d.services.byID // SetServices replaces the map
	d.services.mu.Unlock()
	for slot := range d.index.liveSlots().all() {
		e := &d.table.entries[slot]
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
		d.table.noteWritten(slot)
	}
}

// write stores a connection of another gateway in the table, unless this gateway has forwarded packets of the
// connection in that slot.
func (r *Replication) write(slot uint32, next *planeEntry) error {
	d := r.d
	if err := d.ports.addBanksOf(next); err != nil {
		return fmt.Errorf("%w: %w", replica.ErrNoRoom, err)
	}
	if next.IsLive() && r.hasLostPort(slot, next) {
		return nil // no packet of its servers could reach it
	}
	e := &d.table.entries[slot]
	e.lock()
	if next.HasTermination() {
		next.orphan(slot)
	}
	old := *e
	same := old.Generation > 0 && old.CallerTuple() == next.CallerTuple() && old.Conn.Client.Iss == next.Conn.Client.Iss
	isOwn := d.table.isForwardedHere(&old) && (same || old.IsLive())
	r.conflicts.note(slot, next.Part(), isOwn && !same && next.IsLive())
	if isOwn || isLateEnd(next, &old) {
		e.unlock()
		return nil
	}
	next.Generation = old.Generation
	next.Lock = old.Lock
	if !same {
		next.Generation++
	}
	d.ports.free(slot, &old)
	*e = *next
	d.ports.claim(slot, next)
	e.unlock()
	r.followWrite(slot, &old, next)
	return nil
}

// followWrite updates the bitmaps, counters, allocators and flow table after a replicated record has replaced a slot's entry.
func (r *Replication) followWrite(slot uint32, old, next *planeEntry) {
	d := r.d
	same := old.Generation == next.Generation
	d.table.noteWritten(slot)
	d.store.noteEnded(old)
	share, needsLoads := d.services.accountingOf(next.Part())
	if needsLoads {
		_ = recount(d.index.recounter, int(slot/wordSlots), bitOf(slot)) // the next refresh of the index tries again
	}
	if !same {
		d.table.avoidSlotsAfter(slot, share)
	}
	if !same && !d.table.serves(next.Part()) {
		d.ports.avoidAfter(next)
	}
	hasJoined := old.End[0].To != next.End[0].To || old.End[1].To != next.End[1].To
	isOrphaned := old.End[conn.Client].To != next.End[conn.Client].To
	if !same || hasJoined || isOrphaned {
		d.table.flows.remove(slot, old)
		if next.IsLive() {
			d.table.flows.add(slot, next)
		}
	}
}

// isLateEnd reports whether a record closes a connection whose slot another shard has reused since. Such a record must not
// overwrite the new connection. Two gateways send records for the same slot if the list of shards changed while the old
// connection was open.
func isLateEnd(record, inSlot *planeEntry) bool {
	isEnd := record.isReplicated() && !record.IsLive()
	return isEnd && inSlot.IsLive() && inSlot.Shard != record.Shard
}

// hasLostPort reports whether a replicated connection has arrived so late that this gateway has already given one of its
// ports to a local connection.
func (r *Replication) hasLostPort(slot uint32, e *planeEntry) bool {
	return slices.ContainsFunc(r.d.ports.portsOf(e), func(p legPort) bool {
		other := r.d.ports.otherUser(p, slot)
		return other != nil && r.d.table.isForwardedHere(other)
	})
}

func (r *Replication) applyInventory(inventory *replica.Inventory) {
	d := r.d
	slots := inventory.Slots
	parts := map[conn.Part]bool{}
	d.services.mu.Lock()
	for _, at := range inventory.Services {
		if part, ok := d.services.partAt(at.AddrPort()); ok && !d.table.serves(part) {
			parts[part] = true
			r.conflicts.dropPart(part) // the snapshot brings those that still exist
			r.callers.take(part)
		}
	}
	d.services.mu.Unlock()
	for slot := range d.index.liveSlots().all() {
		if e := &d.table.entries[slot]; !slotSet(slots).has(slot) && parts[e.Part()] {
			e.lock()
			d.ports.free(slot, e)
			e.Conn.SetPhase(conn.PhaseClosed)
			d.store.noteEnded(e)
			clear(e.Held[:]) // or the slot's next connection would free the pages on its own account
			e.unlock()
			d.table.noteWritten(slot)
		}
	}
}

// NoteOverlap records that another gateway has served some parts at the same time as this gateway, so that their entries may
// be outdated (recover_if_outdated in replicate.h). It skips stateful and terminated connections: without the lease and the
// worker's sockets, the other gateway cannot have advanced them.
func (r *Replication) NoteOverlap(parts []conn.Part) {
	for slot := range r.d.table.marks.establishedSlots().all() {
		e := &r.d.table.entries[slot]
		if slices.Contains(parts, e.Part()) && e.Stateful == 0 && !e.HasTermination() {
			e.Conn.Sent.HadOverlap = 1 // without the lock, which would make a busy connection drop packets
		}
	}
}

// NoteOutage tells the data plane for how long clients may have waited for the takeover that follows (stall.h).
func (d *Datapath) NoteOutage(outage time.Duration) {
	ms := uint32(outage.Milliseconds())
	atomic.StoreUint32(&d.table.globals.OutageSince, planeClock()-ms)
	atomic.StoreUint32(&d.table.globals.Outage, ms)
}

// SetStandby sets whether another gateway serves a part. The setting survives the daemon. If standby is
// false, this gateway takes over the connections. So call it before the shard's address is added to this host.
func (d *Datapath) SetStandby(part conn.Part, standby bool) error {
	if standby != d.table.serves(part) {
		return nil
	}
	if standby {
		d.replication.endDistrust(part)
	}
	now := monotonic()
	atomic.StoreUint32(&d.table.globals.MovedAt, now)
	if !standby {
		atomic.AddUint32(&d.table.globals.Tenure[part], 1)
	}
	d.table.globals.Unsettled[part.Service()] = 1
	d.table.globals.Standby[part] = conn.Flag(standby)
	d.services.mu.Lock()
	defer d.services.mu.Unlock()
	d.services.shareSlots()
	return nil
}

// requireLease sets whether a service needs a lease. That also applies to its open connections.
func (t *table) requireLease(service uint16, isRequired bool) {
	const endless = math.MaxUint64
	if isRequired {
		atomic.CompareAndSwapUint64(&t.globals.Lease[service], endless, 0)
	} else {
		atomic.StoreUint64(&t.globals.Lease[service], endless)
	}
}

// SetLease sets when this gateway's lease for a service expires, in nanoseconds of CLOCK_BOOTTIME. If the service has Leased
// set, the data plane stops answering its clients at that time. SetLease fails only if service is above maxID.
func (d *Datapath) SetLease(service uint16, until uint64) error {
	if service > maxID {
		return fmt.Errorf("set lease of service %d: the number must be at most %d", service, maxID)
	}
	atomic.StoreUint64(&d.table.globals.Lease[service], until)
	return nil
}
