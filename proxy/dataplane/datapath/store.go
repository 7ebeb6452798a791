package datapath

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/cilium/ebpf"

	"sttcp/proxy/dataplane/datapath/bpfmap"
	"sttcp/proxy/types/conn"
)

const (
	pageSize = uint32(planeConstantC_PAGE)
	// The store has a page for every connectionsPerPage slots of the table, within these bounds. A connection needs pages only
	// while one of its servers is ahead.
	connectionsPerPage     = 2
	fewestPages, mostPages = 4096, 65536
	// sweepEvery is how often Maintain may look for pages that belong to no connection.
	sweepEvery = 2 * time.Second
)

// storeSize returns the store's capacity in bytes for a table of the given size, assuming that some service has two legs.
func storeSize(connections int) int {
	return min(max(connections/connectionsPerPage, fewestPages), mostPages) * int(pageSize)
}

// storePages returns the number of pages that a new store gets. prev is the pinned store, or nil. The pinned store is kept even if no
// service has two legs any more, because open connections may still have two.
func (c *Config) storePages(prev *ebpf.Map) uint32 {
	switch {
	case !c.NeedsNoStore:
		return uint32(storeSize(c.Connections)) / pageSize
	case prev != nil:
		return prev.MaxEntries()
	}
	return 1 // a map cannot be empty
}

// PayloadStore is the daemon's handle on the pages in which the data plane keeps payload (proxy/dataplane/bpf/tc/store.h).
type PayloadStore struct {
	table *connTable
	pages *ebpf.Map
	usage *planeUsage // the data plane changes it
	id    uint8       // see store_id

	mayHaveOrphans atomic.Bool // see sweep
	sweptAt        time.Time   // only Maintain uses it
}

func openStore(t *connTable, maps *planeMaps, id uint8) (*PayloadStore, error) {
	usage, err := bpfmap.View[planeUsage](maps.UsedPages)
	if err != nil {
		return nil, err
	}
	s := &PayloadStore{table: t, pages: maps.Pages, usage: &usage[0], id: id}
	s.mayHaveOrphans.Store(true) // the previous daemon may have left some
	return s, nil
}

// fill returns the bytes of the pages that are in use, and of all pages. Both are 0 if no service has had two legs.
func (s *PayloadStore) fill() (used, size uint64) {
	if s.pages.MaxEntries() < fewestPages {
		return 0, 0
	}
	return uint64(max(0, atomic.LoadInt64(&s.usage.Pages))) * uint64(pageSize), uint64(s.pages.MaxEntries()) * uint64(pageSize)
}

// read returns bytes of a leg starting at position, or nil if a page is missing. The caller must know that the bytes are stored.
func (s *PayloadStore) read(slot uint32, leg int, position, length uint32) []byte {
	var page planePage
	data := make([]byte, 0, length)
	for len(data) < int(length) {
		key := planePageKey{Slot: slot, First: position&^(pageSize-1) + uint32(leg)}
		if s.pages.Lookup(unsafe.Pointer(&key), unsafe.Pointer(&page)) != nil {
			return nil
		}
		piece := page.Byte[position%pageSize : pageSize]
		piece = piece[:min(len(piece), int(length)-len(data))]
		data = append(data, piece...)
		position += uint32(len(piece))
	}
	return data
}

// withDigests returns a copy of a connection that needs no pages, for a handover or an eviction. If the backup has yet to send bytes that
// the client has, their digests replace the stored bytes, as when the data plane moves `digested_to` (plan_digests in core/store.h).
func (s *PayloadStore) withDigests(slot uint32, e tableEntry) (next tableEntry, keepsProof bool) {
	next = e
	proof, end := &next.Conn.Proof, e.Conn.Sent.End
	if e.Conn.Gate.Status != conn.GateOpen || e.StoreId != s.id || !e.holdsPages() || !conn.Before(proof.DigestedTo, end) {
		return e, true
	}
	if e.Conn.Sent.Closed != 0 && end == e.Conn.Sent.Fin {
		end--
	}
	var sums [2]uint64
	for l, stream := range proof.Stream {
		pieces := [][2]uint32{{proof.DigestedTo, stream.ContiguousEnd}}
		for _, r := range append(stream.Between[:], stream.Ahead) {
			pieces = append(pieces, [2]uint32{r.From, r.To})
		}
		for _, piece := range pieces {
			from, to := conn.Later(piece[0], proof.DigestedTo), conn.Earlier(piece[1], end)
			if piece[0] == piece[1] || !conn.Before(from, to) {
				continue
			}
			data := s.read(slot, l, from-proof.Shift[l], to-from)
			if data == nil || conn.Before(from, proof.Kept[l]) {
				return e, false
			}
			sums[l] += s.table.key.Sum(from, data)
		}
	}
	if s.table.entries[slot].read() != e { // a packet has arrived
		return e, false
	}
	proof.DigestedTo = end
	proof.Balance += sums[0] - sums[1]
	return next, true
}

func (e *tableEntry) holdsPages() bool {
	return e.Held[0].From != e.Held[0].To || e.Held[1].From != e.Held[1].To
}

// recordEnded makes the next sweep free an entry's pages. Call it with the old entry after the daemon has closed or overwritten it.
func (s *PayloadStore) recordEnded(prev *tableEntry) {
	if prev.holdsPages() {
		s.mayHaveOrphans.Store(true)
	}
}

// holdsPage reports whether a page has bytes of the entry's connection.
func (s *PayloadStore) holdsPage(e *tableEntry, key planePageKey) bool {
	held, first := e.Held[key.First&1], key.First&^1
	overlaps := held.From != held.To && conn.Before(held.From, first+pageSize) && conn.Before(first, held.To)
	return overlaps && e.StoreId == s.id && e.Conn.Phase.IsOpen()
}

// sweep frees the pages of connections that the daemon has closed or overwritten, if a sweep is due. The data plane frees all others.
func (s *PayloadStore) sweep(now time.Time) error {
	if now.Sub(s.sweptAt) < sweepEvery || !s.mayHaveOrphans.Swap(false) {
		return nil
	}
	s.sweptAt = now
	var orphans []planePageKey
	var key planePageKey
	// If the data plane frees the current page, the kernel restarts from the first one, so the number of iterations is bounded.
	err := s.pages.NextKey(nil, unsafe.Pointer(&key))
	for left := s.pages.MaxEntries(); err == nil && left > 0; left-- {
		if int(key.Slot) >= len(s.table.entries) {
			orphans = append(orphans, key) // the table has shrunk
		} else if e := s.table.entries[key.Slot].read(); !s.holdsPage(&e, key) {
			orphans = append(orphans, key)
		}
		err = s.pages.NextKey(unsafe.Pointer(&key), unsafe.Pointer(&key))
	}
	for _, key := range orphans {
		s.freeOrphan(key)
	}
	if errors.Is(err, ebpf.ErrKeyNotExist) {
		return nil
	}
	s.mayHaveOrphans.Store(true) // the list is incomplete
	if err != nil {
		return fmt.Errorf("list pages of the store: %w", err)
	}
	return nil
}

// freeOrphan frees a page, unless the data plane has done so, or a connection has begun to use the page.
func (s *PayloadStore) freeOrphan(key planePageKey) {
	var page planePage
	if s.pages.Lookup(unsafe.Pointer(&key), unsafe.Pointer(&page)) != nil {
		return // avoid locking a busy connection
	}
	if int(key.Slot) < len(s.table.entries) {
		e := &s.table.entries[key.Slot]
		e.lock()
		defer e.unlock()
		if s.holdsPage(e, key) {
			return
		}
	}
	if s.pages.Delete(unsafe.Pointer(&key)) == nil {
		atomic.AddInt64(&s.usage.Pages, -1)
		atomic.AddInt32(&s.usage.OfClientNet[page.ClientNet], -1)
	}
}

// Stored returns a leg's bytes from the data plane's store. The range must end at or before the leg's contiguous end in the compare event.
// It returns nil if the store no longer has the first byte, or if the compare event's numbers are out of date.
func (s *PayloadStore) Stored(v *conn.CompareEvent, leg int, from, to uint32) []byte {
	isStored := func() bool {
		e := s.table.entries[v.Slot].read()
		proof := &e.Conn.Proof
		isCurrent := e.Generation == v.Generation && proof.Epoch == v.Epoch && proof.Shift == v.Shift
		hasRange := !conn.Before(from, proof.Kept[leg]) && !conn.Before(proof.Stream[leg].ContiguousEnd, to)
		return isCurrent && hasRange && e.StoreId == s.id && e.holdsPages()
	}
	if !isStored() {
		return nil
	}
	data := s.read(v.Slot, leg, from-v.Shift[leg], to-from)
	if !isStored() { // a page that was freed during the lookup may have received another connection's bytes
		return nil
	}
	return data
}
