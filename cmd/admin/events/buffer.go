// Package events stores the last events of a node: log lines of level info and higher.
//
// Events are numbered, so that a client that polls receives each one exactly once. The next daemon reads them from a file and continues
// the numbering. A killed daemon cannot write its last events, so their numbers are used again. A Cursor therefore contains an ID of the
// daemon.
package events

import (
	"crypto/rand"
	"encoding/json"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	maxEvents = 1000 // number of stored events
	maxText   = 1000 // maximum length of a message or attribute in bytes
)

type Event struct {
	Seq     uint64            `json:"seq"` // starts at 1, without gaps
	Time    time.Time         `json:"time"`
	Level   string            `json:"level"` // INFO, WARN, ERROR
	Kind    Kind              `json:"kind,omitempty"`
	Message string            `json:"message"`
	Attrs   map[string]string `json:"attrs"`
}

// Cursor is the position up to which a client has read. The zero Cursor is the beginning.
type Cursor struct {
	Log string `json:"log"`  // ID of the daemon's buffer
	Seq uint64 `json:"last"` // number of the last event read
}

// Page contains the events since a Cursor, oldest first.
type Page struct {
	Cursor         // for the next request
	Missed uint64  `json:"missed"` // events since that Cursor that are no longer stored; 0 for the zero Cursor
	Events []Event `json:"events"`
}

// Buffer stores the last events of a node. Its methods may be called concurrently.
type Buffer struct {
	id      string
	unsaved chan struct{} // signals that there are events to write to the file

	mu     sync.Mutex
	events []Event  // oldest first
	last   uint64   // number of the last event
	prev   []Cursor // the last saved event of each previous daemon, oldest first
}

// NewBuffer returns an empty buffer. Its random ID tells readers that a new daemon has started.
func NewBuffer() *Buffer { return &Buffer{id: rand.Text(), unsaved: make(chan struct{}, 1)} }

// Handler returns a log handler that stores events in the buffer. It does not support groups.
func (b *Buffer) Handler() slog.Handler {
	return slog.NewJSONHandler(b, &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Value.Kind() != slog.KindTime { // the JSON handler writes durations as numbers
			a.Value = slog.StringValue(shorten(a.Value.String()))
		}
		return a
	}})
}

func shorten(s string) string {
	if len(s) <= maxText {
		return s
	}
	return strings.ToValidUTF8(s[:maxText], "") + "…"
}

// Write stores a line of the handler's output.
func (b *Buffer) Write(line []byte) (int, error) {
	attrs := map[string]string{}
	if err := json.Unmarshal(line, &attrs); err != nil {
		return 0, err
	}
	e := Event{Level: attrs[slog.LevelKey], Message: attrs[slog.MessageKey], Attrs: attrs}
	e.Kind = kinds[e.Message]
	e.Time, _ = time.Parse(time.RFC3339Nano, attrs[slog.TimeKey])
	delete(attrs, slog.LevelKey)
	delete(attrs, slog.MessageKey)
	delete(attrs, slog.TimeKey)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.add(e)
	return len(line), nil
}

// add gives an event the next number and stores it. The caller holds mu.
func (b *Buffer) add(e Event) {
	b.last++
	e.Seq = b.last
	b.events = lastOf(append(b.events, e), maxEvents)
	select {
	case b.unsaved <- struct{}{}:
	default:
	}
}

func lastOf[T any](list []T, n int) []T { return list[max(0, len(list)-n):] }

// Since returns the events after m.
func (b *Buffer) Since(m Cursor) Page {
	b.mu.Lock()
	defer b.mu.Unlock()
	unread := b.last - b.lastRead(m)
	stored := min(unread, uint64(len(b.events)))
	p := Page{Cursor: Cursor{b.id, b.last}, Events: append([]Event{}, lastOf(b.events, int(stored))...)}
	if m.Log != "" {
		p.Missed = unread - stored
	}
	return p
}

// lastRead returns the number of the last event that a client with a Cursor has read. The caller holds mu.
func (b *Buffer) lastRead(m Cursor) uint64 {
	for _, end := range b.ends() {
		if end.Log == m.Log {
			return min(m.Seq, end.Seq)
		}
	}
	return 0
}

// ends returns the last event of each known daemon, including this one. The caller holds mu.
func (b *Buffer) ends() []Cursor { return append(slices.Clip(b.prev), Cursor{b.id, b.last}) }
