package trace

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"sttcp/proxy/types/conn"
)

const (
	shortWait    = 100 * time.Millisecond // a shorter wait appears only in the totals; a delayed ACK takes 40 ms
	longWait     = time.Second            // a longer wait is announced before it ends
	repeatEvery  = 5 * time.Second        // an event that repeats is printed at most this often
	maxHistories = 4096                   // beyond this many connections, the oldest history is summarized and removed
)

// Timeline prints records as plain-language events for an operator. The caller checks its writer for errors.
type Timeline struct {
	out         io.Writer
	names       Names
	showsSteps  bool
	histories   map[historyKey]*connHistory
	order       []historyKey // oldest first
	now         time.Time
	connections int
	records     uint64
	missed      uint64
}

type historyKey struct {
	realClient conn.RawTuple
	id         conn.ID // zero for packets without a connection
}

// connHistory is what the timeline remembers about a connection. The maps' keys are the texts that are printed.
type connHistory struct {
	number  int
	servers string
	events  map[string]repeatCounter
	waits   map[string]waitInterval
	waited  map[string]time.Duration
}

type repeatCounter struct {
	count     int
	printedAt time.Time
}

type waitInterval struct {
	since       time.Time
	position    uint32 // see waitsAfter
	isAnnounced bool
}

// NewTimeline returns a Timeline. With showsSteps, it also prints each packet and command.
func NewTimeline(out io.Writer, names Names, showsSteps bool) *Timeline {
	return &Timeline{out: out, names: names, showsSteps: showsSteps, histories: map[historyKey]*connHistory{}}
}

func (t *Timeline) printf(s *connHistory, format string, args ...any) {
	fmt.Fprintf(t.out, "%s #%d %s\n", t.now.Format("15:04:05.000"), s.number, fmt.Sprintf(format, args...))
}

// Add prints what is new in a record.
func (t *Timeline) Add(r *Record) {
	if r.Missed > 0 {
		t.addGap(r.Missed)
		return
	}
	t.records++
	t.now = r.At
	s := t.historyOf(r)
	if t.showsSteps {
		for _, line := range t.names.Describe(r) {
			t.printf(s, "    %s", line)
		}
	}
	if r.IsStep() {
		t.updateWaits(s, t.names.waitsAfter(r))
	}
	for _, event := range t.names.eventsOf(r) {
		t.addEvent(s, event)
	}
	if !r.IsStep() {
		return
	}
	if servers := t.names.serversOf(r); servers != s.servers && !r.After.Phase.IsFinal() {
		s.servers = servers
		t.printf(s, "servers: %s", servers)
	}
	if r.After.Phase.IsFinal() && !r.Before.Phase.IsFinal() {
		t.sumUp(s)
	}
}

// addGap discards all waits, because they may have ended in the gap.
func (t *Timeline) addGap(missed uint64) {
	t.missed += missed
	fmt.Fprintf(t.out, "gap: %d records were overwritten before they were read\n", missed)
	for _, s := range t.histories {
		clear(s.waits)
	}
}

// historyOf returns the history of a record's connection and introduces a new connection.
func (t *Timeline) historyOf(r *Record) *connHistory {
	key := historyKey{realClient: r.RealClient}
	if r.HasEntry != 0 {
		key.id = conn.ID{Slot: r.Slot, Generation: r.Generation}
	}
	if s := t.histories[key]; s != nil {
		return s
	}
	if len(t.order) == maxHistories {
		t.sumUp(t.histories[t.order[0]])
		delete(t.histories, t.order[0])
		t.order = t.order[1:]
	}
	t.connections++
	s := &connHistory{number: t.connections, events: map[string]repeatCounter{}, waits: map[string]waitInterval{}, waited: map[string]time.Duration{}}
	t.histories[key] = s
	t.order = append(t.order, key)
	from, to := r.RealClient.AddrPorts()
	t.printf(s, "is %v to %s", from, cmp.Or(t.names.Services[r.Service], to.String()))
	return s
}

func (t *Timeline) addEvent(s *connHistory, event string) {
	seen := s.events[event]
	seen.count++
	switch {
	case seen.count == 1:
		t.printf(s, "%s", event)
		seen.printedAt = t.now
	case t.now.Sub(seen.printedAt) >= repeatEvery:
		t.printf(s, "%s (%d times so far)", event, seen.count)
		seen.printedAt = t.now
	}
	s.events[event] = seen
}

// updateWaits ends the waits that are over or have made progress and begins the new waits.
func (t *Timeline) updateWaits(s *connHistory, current map[string]uint32) {
	for _, what := range slices.Sorted(maps.Keys(s.waits)) {
		w := s.waits[what]
		if position, lasts := current[what]; lasts && position == w.position {
			continue
		}
		took := t.now.Sub(w.since)
		if took >= shortWait {
			t.printf(s, "waited %v for %s", took.Round(time.Millisecond), what)
		}
		s.waited[what] += took
		delete(s.waits, what)
	}
	for what, position := range current {
		if _, lasts := s.waits[what]; !lasts {
			s.waits[what] = waitInterval{since: t.now, position: position}
		}
	}
}

// Advance announces long waits, because a connection that hangs may produce no records. The caller must have added all records up to now.
func (t *Timeline) Advance(now time.Time) {
	t.now = now
	for _, key := range t.order {
		s := t.histories[key]
		for what, w := range s.waits {
			if !w.isAnnounced && now.Sub(w.since) >= longWait {
				w.isAnnounced = true
				s.waits[what] = w
				t.printWaiting(s, what)
			}
		}
	}
}

func (t *Timeline) printWaiting(s *connHistory, what string) {
	t.printf(s, "still waiting, since %s, for %s", s.waits[what].since.Format("15:04:05.000"), what)
}

// sumUp prints a connection's totals and resets them.
func (t *Timeline) sumUp(s *connHistory) {
	for _, what := range slices.Sorted(maps.Keys(s.waits)) {
		t.printWaiting(s, what)
	}
	for _, what := range slices.Sorted(maps.Keys(s.waited)) {
		if total := s.waited[what]; total >= shortWait {
			t.printf(s, "in total: waited %v for %s", total.Round(time.Millisecond), what)
		}
	}
	for _, event := range slices.Sorted(maps.Keys(s.events)) {
		if count := s.events[event].count; count > 1 {
			t.printf(s, "in total: %s (%d times)", event, count)
		}
	}
	clear(s.waits)
	clear(s.waited)
	clear(s.events)
}

// Finish prints the totals of the connections that are still open, and of the trace.
func (t *Timeline) Finish() {
	for _, key := range t.order {
		t.sumUp(t.histories[key])
	}
	fmt.Fprintf(t.out, "records: %d, missed: %d\n", t.records, t.missed)
}
