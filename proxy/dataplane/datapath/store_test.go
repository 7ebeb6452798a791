package datapath

import (
	"sync/atomic"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/types/conn"
)

// The daemon closes and overwrites entries without the data plane, which would free their pages.
func TestSweepFreesOnlyOrphans(t *testing.T) {
	t.Parallel()
	d := newLab(t, true).open(t, nil)
	s, e := d.Store, &d.table.entries[3]
	e.Conn.Phase, e.StoreId = conn.PhaseServing, s.id
	e.Held[1].From, e.Held[1].To = pageSize+100, 2*pageSize+1
	isHeld := map[planePageKey]bool{
		{Slot: 3, First: 1}: false, {Slot: 3, First: pageSize + 1}: true, {Slot: 3, First: 2*pageSize + 1}: true,
		{Slot: 3, First: 3*pageSize + 1}: false, {Slot: 3, First: pageSize}: false, {Slot: 4, First: pageSize + 1}: false,
		{Slot: MaxConnections, First: 0}: false,
	}
	for key := range isHeld {
		labtest.Must(t, s.pages.Put(key, new(planePage)))
		atomic.AddInt64(&s.usage.Pages, 1)
	}
	labtest.Must(t, s.sweep(time.Now()))
	for key, want := range isHeld {
		if exists := s.pages.Lookup(key, new(planePage)) == nil; exists != want {
			t.Errorf("page %+v exists: %t", key, exists)
		}
	}
	e.Conn.Phase = conn.PhaseClosed
	s.recordEnded(e)
	labtest.Must(t, s.sweep(time.Now().Add(2*sweepEvery)))
	if used, _ := s.fill(); used != 0 {
		t.Errorf("%d bytes are in use after the connection has ended", used)
	}
}

// Pages are not cleared, so the daemon must never read for a compare event whose numbers have lost their meaning.
func TestStoredNeedsCurrentView(t *testing.T) {
	t.Parallel()
	d := newLab(t, true).open(t, nil)
	const shift, from = 1000, 1000 + pageSize - 2
	for i, text := range []string{"ab", "cd"} {
		var page planePage
		copy(page.Byte[(1-i)*int(pageSize-2):], text)
		labtest.Must(t, d.Store.pages.Put(planePageKey{Slot: 3, First: uint32(i)*pageSize + 1}, &page))
	}
	compareEvent := &conn.CompareEvent{Slot: 3, Generation: 5, Epoch: 7, Shift: [2]uint32{0, shift}}
	for name, change := range map[string]func(*tableEntry){
		"":                   func(*tableEntry) {},
		"another connection": func(e *tableEntry) { e.Generation++ },
		"another epoch":      func(e *tableEntry) { e.Conn.Proof.Epoch++ },
		"another store":      func(e *tableEntry) { e.StoreId++ },
		"another shift":      func(e *tableEntry) { e.Conn.Proof.Shift[1]++ },
		"unwritten bytes":    func(e *tableEntry) { e.Conn.Proof.Stream[1].ContiguousEnd-- },
		"freed bytes":        func(e *tableEntry) { e.Conn.Proof.Kept[1]++ },
	} {
		e := &d.table.entries[3]
		*e = tableEntry{}
		e.Generation, e.StoreId = compareEvent.Generation, d.Store.id
		e.Conn.Proof.Epoch, e.Conn.Proof.Kept[1], e.Held[1].To = compareEvent.Epoch, from, 2*pageSize
		e.Conn.Proof.Shift, e.Conn.Proof.Stream[1].ContiguousEnd = compareEvent.Shift, from+4
		change(e)
		if got := string(d.Store.Stored(compareEvent, 1, from, from+4)); got != map[string]string{"": "abcd"}[name] {
			t.Errorf("%q: the daemon reads %q", name, got)
		}
	}
}
