// Package logsum aggregates log messages. When the same thing happens to many connections at once, as in a failover, it
// writes a few lines with counts instead of one line for each connection.
package logsum

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"
)

// Events with the same message and attributes are collected for gatherFor, and then logged as one line. After `burst` such
// lines in a row, the rate drops to one line per steadyEvery.
const (
	gatherFor   = 250 * time.Millisecond
	burst       = 4
	steadyEvery = 10 * time.Second
)

// Line is a kind of log line, without the values of its attributes.
type Line struct {
	Level   slog.Level
	Message string
	Unit    string // the attribute that holds the count
}

// SampleValue is the value of an attribute that comes from a connection. Occurrences that differ only in such values share a line,
// which shows the values of the first occurrence.
type SampleValue string

func isExample(value any) bool {
	_, is := value.(SampleValue)
	return is
}

// Aggregator counts occurrences of log lines and logs the totals. Its methods may be called concurrently.
type Aggregator struct {
	log *slog.Logger

	mu   sync.Mutex
	sums map[string]*aggregate // by message and attributes
}

type aggregate struct {
	Line
	attrs    []any
	unlogged int
	dueAt    time.Time // of the next line, if unlogged is not 0
	restedAt time.Time // when a full burst is allowed again
}

// New returns an Aggregator that writes to log.
func New(log *slog.Logger) *Aggregator { return &Aggregator{log: log, sums: map[string]*aggregate{}} }

// Add counts one occurrence of a line with the given attributes. The Aggregator never frees the memory for a combination, so the
// values must come from the configuration, or have the type SampleValue.
func (ag *Aggregator) Add(line Line, attrs ...any) { ag.AddCount(line, 1, attrs...) }

// AddCount is like Add, for count occurrences. count must be positive.
func (ag *Aggregator) AddCount(line Line, count int, attrs ...any) {
	key := fmt.Sprintln(line.Message, slices.DeleteFunc(slices.Clone(attrs), isExample))
	ag.mu.Lock()
	defer ag.mu.Unlock()
	s := ag.sums[key]
	if s == nil {
		s = &aggregate{Line: line, restedAt: time.Now()}
		ag.sums[key] = s
	}
	if s.unlogged += count; s.unlogged > count {
		return
	}
	s.attrs = attrs
	delay := s.reserve(time.Now())
	s.dueAt = time.Now().Add(delay)
	time.AfterFunc(delay, func() { ag.writeDue(time.Now()) })
}

// reserve returns the time until the next line may be written, and counts that line. This is a token bucket.
func (a *aggregate) reserve(now time.Time) time.Duration {
	debt := max(0, a.restedAt.Sub(now))
	a.restedAt = now.Add(debt + steadyEvery)
	return max(gatherFor, debt-(burst-1)*steadyEvery)
}

// Flush logs all pending counts immediately. Call it before the daemon exits.
func (ag *Aggregator) Flush() { ag.writeDue(time.Now().Add(burst * steadyEvery)) }

// writeDue logs and resets the counts that are due at the given time. It sorts them, because timers can fire out of order, and
// a join must not be logged before the failover that caused it.
func (ag *Aggregator) writeDue(at time.Time) {
	ag.mu.Lock()
	defer ag.mu.Unlock()
	for _, s := range slices.SortedFunc(maps.Values(ag.sums), func(a, b *aggregate) int { return a.dueAt.Compare(b.dueAt) }) {
		if s.unlogged > 0 && !s.dueAt.After(at) {
			ag.log.With(s.attrs...).Log(context.Background(), s.Level, s.Message, s.Unit, s.unlogged)
			s.unlogged = 0
		}
	}
}
