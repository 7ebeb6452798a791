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
// lines in a row, the rate drops to one line in steadyEvery.
const (
	gatherFor   = 250 * time.Millisecond
	burst       = 4
	steadyEvery = 10 * time.Second
)

// Line is a line of the log, without the values of its attributes.
type Line struct {
	Level   slog.Level
	Message string
	Unit    string // the attribute that has the count
}

// Example is the value of an attribute that comes from a connection. Occurrences that differ only in such values share a line,
// which shows the values of the first occurrence.
type Example string

func isExample(value any) bool {
	_, is := value.(Example)
	return is
}

// Log sums up lines. Its methods may be called concurrently.
type Log struct {
	log *slog.Logger

	mu   sync.Mutex
	sums map[string]*sum // by message and attributes
}

type sum struct {
	Line
	attrs    []any
	unlogged int
	dueAt    time.Time // of the next line, if unlogged is not 0
	restedAt time.Time // from this time on, a whole burst is permitted again
}

// New returns a Log that writes to log.
func New(log *slog.Logger) *Log { return &Log{log: log, sums: map[string]*sum{}} }

// Add counts one occurrence of a line with the given attributes. The Log never frees the memory for a combination, so the
// values must come from the configuration, or have the type Example.
func (l *Log) Add(line Line, attrs ...any) {
	key := fmt.Sprintln(line.Message, slices.DeleteFunc(slices.Clone(attrs), isExample))
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.sums[key]
	if s == nil {
		s = &sum{Line: line, restedAt: time.Now()}
		l.sums[key] = s
	}
	if s.unlogged++; s.unlogged > 1 {
		return
	}
	s.attrs = attrs
	delay := s.reserve(time.Now())
	s.dueAt = time.Now().Add(delay)
	time.AfterFunc(delay, func() { l.writeDue(time.Now()) })
}

// reserve returns the time until the next line may be written, and counts that line. This is a token bucket.
func (s *sum) reserve(now time.Time) time.Duration {
	debt := max(0, s.restedAt.Sub(now))
	s.restedAt = now.Add(debt + steadyEvery)
	return max(gatherFor, debt-(burst-1)*steadyEvery)
}

// Flush writes all sums at once. Call it before the daemon ends.
func (l *Log) Flush() { l.writeDue(time.Now().Add(burst * steadyEvery)) }

// writeDue logs and resets the counts that are due at a time. It sorts them, because timers can fire out of order, and a join
// must not be logged before the failover that caused it.
func (l *Log) writeDue(at time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range slices.SortedFunc(maps.Values(l.sums), func(a, b *sum) int { return a.dueAt.Compare(b.dueAt) }) {
		if s.unlogged > 0 && !s.dueAt.After(at) {
			l.log.With(s.attrs...).Log(context.Background(), s.Level, s.Message, s.Unit, s.unlogged)
			s.unlogged = 0
		}
	}
}
