package events

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"
	"unicode/utf8"
)

func TestHandler(t *testing.T) {
	b := NewBuffer()
	log := slog.New(b.Handler()).With("node", "g1")
	log.Debug("d")
	log.Info("i")
	log.Error("e", "error", errors.New("broken"), "took", 2*time.Second, "n", 3)
	p := b.Since(Cursor{})
	if got := fmt.Sprint(messages(p)); got != "[1i 2e]" {
		t.Fatalf("kept %s", got)
	}
	if e := p.Events[1]; e.Level != "ERROR" || time.Since(e.Time) > time.Minute || fmt.Sprint(e.Attrs) != "map[error:broken n:3 node:g1 took:2s]" {
		t.Errorf("the error is kept as %+v", e)
	}
}

func messages(p Page) (out []string) {
	for _, e := range p.Events {
		out = append(out, fmt.Sprint(e.Seq)+e.Message)
	}
	return out
}

// fill logs events up to number to.
func fill(b *Buffer, to int) {
	for n := int(b.last) + 1; n <= to; n++ {
		fmt.Fprintf(b, `{"msg":"m%d"}`, n)
	}
}

func TestSince(t *testing.T) {
	for _, tc := range []struct {
		name        string
		there       int
		from        Cursor // Log "me" stands for the buffer's ID
		missed      uint64
		first, last string // first and last event of the page
	}{
		{"nothing there", 0, Cursor{}, 0, "", ""},
		{"from the beginning", 3, Cursor{}, 0, "1m1", "3m3"},
		{"the rest", 3, Cursor{"me", 2}, 0, "3m3", "3m3"},
		{"nothing new", 3, Cursor{"me", 3}, 0, "", ""},
		{"of the future", 3, Cursor{"me", 9}, 0, "", ""},
		{"full", maxEvents, Cursor{}, 0, "1m1", "1000m1000"},
		{"who begins has missed none", maxEvents + 5, Cursor{}, 0, "6m6", "1005m1005"},
		{"just in time", maxEvents + 5, Cursor{"me", 5}, 0, "6m6", "1005m1005"},
		{"too late", maxEvents + 5, Cursor{"me", 2}, 3, "6m6", "1005m1005"},
		{"after a restart all is new", 3, Cursor{"other", 2}, 0, "1m1", "3m3"},
		{"late after a restart", maxEvents + 5, Cursor{"other", 2000}, 5, "6m6", "1005m1005"},
	} {
		b := NewBuffer()
		fill(b, tc.there)
		if tc.from.Log == "me" {
			tc.from.Log = b.id
		}
		p := b.Since(tc.from)
		got := append(messages(p), "")
		first, last := got[0], got[max(len(got)-2, 0)]
		if p.Missed != tc.missed || first != tc.first || last != tc.last || p.Cursor != (Cursor{b.id, uint64(tc.there)}) {
			t.Errorf("%s: %d missed, %q to %q, mark %+v", tc.name, p.Missed, first, last, p.Cursor)
		}
	}
}

// TestNoneLostOrDoubled checks that a reader gets each event once and in order while others log.
func TestNoneLostOrDoubled(t *testing.T) {
	b := NewBuffer()
	log := slog.New(b.Handler())
	const writers, each = 4, 200 // fewer than the buffer stores
	var wg sync.WaitGroup
	for w := range writers {
		wg.Go(func() {
			for range each {
				log.Info("m", "writer", w)
			}
		})
	}
	var m Cursor
	seen := uint64(0)
	for seen < writers*each {
		p := b.Since(m)
		for _, e := range p.Events {
			if seen++; e.Seq != seen {
				t.Fatalf("event %d comes as number %d", e.Seq, seen)
			}
		}
		m = p.Cursor
	}
	wg.Wait()
}

func TestLongTextIsShortened(t *testing.T) {
	b := NewBuffer()
	long := strings.Repeat("ä", maxText)
	slog.New(b.Handler()).Info(long, "a", long)
	e := b.Since(Cursor{}).Events[0]
	for _, s := range []string{e.Message, e.Attrs["a"]} {
		if len(s) > maxText+len("…") || !strings.HasSuffix(s, "ä…") || !utf8.ValidString(s) {
			t.Errorf("%d bytes: %q", len(s), s)
		}
	}
}
