package datapath

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"slices"
	"sync/atomic"

	"sttcp/proxy/dataplane/datapath/bpfmap"
	"sttcp/proxy/types/conn"
)

// connTable is the memory that the daemon shares with the data plane: the connections, their lookup structures, and the settings. It has no
// global lock. Each entry has its own, and single words are read and written atomically.
type connTable struct {
	entries []tableEntry
	usable  int // number of slots in which the data plane opens connections; less than all until the table has shrunk
	bitmaps slotBitmaps
	flows   flowTable
	globals *planeGlobals
	loads   *planeLoadTable
	key     conn.DigestKey // see readKey

	silentDirect silentWorkerConns // the index updates it
}

// mapTable maps the table into the daemon's memory.
func mapTable(maps *planeMaps, key flowKey, usable int) (*connTable, error) {
	entries, errEntries := bpfmap.View[tableEntry](maps.Entries)
	bits, errBits := bpfmap.View[planeSlotBits](maps.Bitmaps)
	summaries, errSummaries := bpfmap.View[planeSummary](maps.Summaries)
	buckets, errBuckets := bpfmap.View[planeFlowBucket](maps.Flows)
	globals, errGlobals := bpfmap.View[planeGlobals](maps.Global)
	loads, errLoads := bpfmap.View[planeLoadTable](maps.Loads)
	if err := errors.Join(errEntries, errBits, errSummaries, errBuckets, errGlobals, errLoads); err != nil {
		return nil, err
	}
	return &connTable{
		entries: entries, usable: usable, bitmaps: slotBitmaps{bits, summaries}, flows: flowTable{buckets, key, entries},
		globals: &globals[0], loads: &loads[0],
	}, nil
}

// repair fixes any inconsistencies that a killed daemon may have left in the table and makes the index read all connections.
func (t *connTable) repair() {
	t.unlockAll()
	t.bitmaps.clearBeyond(len(t.entries))
	t.touchAll()
	t.bitmaps.clearFullBits()
}

// unlockAll unlocks the entries that a killed daemon left locked.
func (t *connTable) unlockAll() {
	for i := range t.entries {
		if e := &t.entries[i]; atomic.LoadUint32(&e.Lock) == daemonLock {
			e.unlock()
		}
	}
}

// touchAll makes the next refresh read all entries that were ever used, or that count as established.
func (t *connTable) touchAll() {
	established := t.bitmaps.establishedSlots()
	for slot := range uint32(len(t.entries)) {
		if t.entries[slot].Generation != 0 || established.has(slot) {
			t.recordWritten(slot)
		}
	}
}

// recordWritten updates a slot's bits after the daemon has changed its entry, as record_slot in slots.h does for the data plane.
func (t *connTable) recordWritten(slot uint32) {
	t.bitmaps.setEstablished(slot, t.entries[slot].isEstablished())
	t.bitmaps.touch(slot)
}

// serves reports whether this gateway is the active one for a service shard.
func (t *connTable) serves(serviceShard conn.ServiceShard) bool {
	return t.globals.Standby[serviceShard] == 0
}

// isCurrent reports whether an entry's sequence numbers are up to date. They are not if another gateway has served the
// connection since, or if this gateway is still recovering them from the servers.
func (t *connTable) isCurrent(e *tableEntry) bool {
	return e.TakeoverEpoch == atomic.LoadUint32(&t.globals.TakeoverEpoch[e.Part()]) && e.Conn.Phase != conn.PhaseRecovering
}

// mayAnswer reports whether the data plane handles a connection's packets now, like may_answer in replicate.h.
func (t *connTable) mayAnswer(e *tableEntry) bool {
	now := BootTime()
	return atomic.LoadUint64(&t.globals.Paused[e.Part()]) <= now && now < atomic.LoadUint64(&t.globals.Lease[e.Service])
}

// isForwardedHere reports whether this gateway serves a connection and has handled one of its packets since the takeover.
func (t *connTable) isForwardedHere(e *tableEntry) bool {
	return t.serves(e.Part()) && e.TakeoverEpoch == t.globals.TakeoverEpoch[e.Part()]
}

func (t *connTable) servesConnections() bool {
	for slot := range t.entries { // the index is still empty, and a gateway that serves must soon renew its lease
		if e := &t.entries[slot]; t.serves(e.Part()) && e.isInUse() {
			return true
		}
	}
	return false
}

func (t *connTable) serverState(id uint16) conn.ServerState {
	return conn.ServerState(t.globals.Server[id&maxServerID])
}

// readKey reads the secret key of the digests and creates it for a new table. An existing table switches to the cluster's key only if this
// gateway serves no connection, because a new key would invalidate the digests of open connections.
func (t *connTable) readKey(seed *[32]byte) error {
	k := &t.globals.Key
	source := rand.Reader
	if seed != nil {
		source = mathrand.NewChaCha8(*seed)
	}
	if k.Seed == 0 || seed != nil && !t.servesConnections() {
		if err := binary.Read(source, binary.LittleEndian, &t.key); err != nil {
			return fmt.Errorf("generate digest key: %w", err)
		}
		for i, word := range t.key.Word {
			k.Word[i] = word | 1
		}
		k.Seed = t.key.Seed | 1
	}
	t.key = conn.DigestKey{Word: k.Word, Seed: k.Seed}
	return nil
}

// servesAny reports whether this gateway serves a service in any shard.
func (t *connTable) servesAny(s *Service) bool {
	return slices.ContainsFunc(s.serviceShards(), t.serves)
}

func (t *connTable) legs(server uint16) int {
	return int(atomic.LoadUint32(&t.loads.Server[server&maxServerID].Established))
}

func (t *connTable) token(service uint16) *planeToken { return &t.globals.Token[service&maxID] }

// setStateful applies a change of the setting `stateful` to a service's open connections.
func (t *connTable) setStateful(service uint16, isStateful bool) {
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
