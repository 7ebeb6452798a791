// Package events stores the last events of a node: log lines of level info and higher.
//
// Events are numbered, so that a client that polls gets each one once. The numbers restart with
// each process; a Mark therefore contains an ID of the process.
package events

import (
	"crypto/rand"
	"encoding/json"
	"log/slog"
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
	Message string            `json:"message"`
	Attrs   map[string]string `json:"attrs"`
}

// Mark is the position up to which a client has read. The zero Mark is the beginning.
type Mark struct {
	Log string `json:"log"`  // ID of the process's buffer
	Seq uint64 `json:"last"` // number of the last event read
}

// Page contains the events since a Mark, oldest first.
type Page struct {
	Mark           // for the next request
	Missed uint64  `json:"missed"` // events since that Mark that are no longer stored; 0 for the zero Mark
	Events []Event `json:"events"`
}

// Buffer stores the last events of a process. Its methods may be called concurrently.
type Buffer struct {
	id string

	mu   sync.Mutex
	ring [maxEvents]Event
	last uint64 // number of the last event; event n is in ring[(n-1)%maxEvents]
}

// NewBuffer returns an empty buffer. Its random ID tells readers that the events of another process have begun.
func NewBuffer() *Buffer { return &Buffer{id: rand.Text()} }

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
	e.Time, _ = time.Parse(time.RFC3339Nano, attrs[slog.TimeKey])
	delete(attrs, slog.LevelKey)
	delete(attrs, slog.MessageKey)
	delete(attrs, slog.TimeKey)
	b.mu.Lock()
	defer b.mu.Unlock()
	e.Seq = b.last + 1
	b.ring[b.last%maxEvents] = e
	b.last++
	return len(line), nil
}

// Since returns the events after m.
func (b *Buffer) Since(m Mark) Page {
	b.mu.Lock()
	defer b.mu.Unlock()
	next := m.Seq // number of the last event before the page
	if m.Log != b.id {
		next = 0
	}
	p := Page{Mark: Mark{b.id, b.last}, Events: []Event{}}
	if dropped := max(b.last, maxEvents) - maxEvents; next < dropped {
		if m.Log != "" {
			p.Missed = dropped - next
		}
		next = dropped
	}
	for ; next < b.last; next++ {
		p.Events = append(p.Events, b.ring[next%maxEvents])
	}
	return p
}
