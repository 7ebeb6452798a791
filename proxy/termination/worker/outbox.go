package worker

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/termination/control"
)

const (
	outboxSize = 4096    // events waiting for a supervisor
	maxText    = 4 << 10 // bytes per string in an event
)

// eventOutbox buffers events until a supervisor takes them. Its methods may be called concurrently and never block.
type eventOutbox struct {
	filled  chan struct{} // signals that there are events
	beatNow chan struct{} // requests an immediate heartbeat

	mu     sync.Mutex // guards the fields below
	events []*control.Event
	lost   uint64 // since the last call of takeLost

	shortageAt map[string]time.Time // by resource: when its last shortage was added
}

func newOutbox() *eventOutbox {
	return &eventOutbox{filled: make(chan struct{}, 1), beatNow: make(chan struct{}, 1), shortageAt: map[string]time.Time{}}
}

// add adds an event, or counts it as lost if the outbox is full.
func (o *eventOutbox) add(event *control.Event) { o.addWithin(outboxSize, event) }

// addWithin adds an event, or counts it as lost if the outbox already has limit events.
func (o *eventOutbox) addWithin(limit int, event *control.Event) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.events) >= limit {
		o.lost++
		return
	}
	o.events = append(o.events, event)
	wake(o.filled)
}

// addCritical adds an event that must not be lost, even if the outbox is full. It skips duplicates. Use it only for events with
// few possible values, or the outbox could grow without limit.
func (o *eventOutbox) addCritical(event *control.Event) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !slices.ContainsFunc(o.events, func(other *control.Event) bool { return proto.Equal(event, other) }) {
		o.events = append(o.events, event)
		wake(o.filled)
	}
}

// addShortage reports a full resource, at most once a second. heaviest may be the zero value.
func (o *eventOutbox) addShortage(resource clientnet.Resource, heaviest clientnet.ID) {
	if !o.claimShortage(resource) {
		return
	}
	address, _ := heaviest.Addr().MarshalText() // it cannot fail
	o.add(&control.Event{Kind: &control.Event_Shortage{Shortage: &control.Shortage{Resource: resource.Name, Heaviest: string(address)}}})
}

func (o *eventOutbox) claimShortage(resource clientnet.Resource) (isDue bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	isDue = time.Since(o.shortageAt[resource.Name]) >= time.Second
	if isDue {
		o.shortageAt[resource.Name] = time.Now()
	}
	return isDue
}

// wake signals a channel of capacity 1 without blocking.
func wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// flush calls send for each queued event. Events that were not sent stay queued. Only one call may run at a time.
func (o *eventOutbox) flush(send func(*control.Event) error) error {
	o.mu.Lock()
	events := o.events
	o.events = nil
	o.mu.Unlock()
	for i, event := range events {
		if err := send(event); err != nil {
			o.mu.Lock()
			defer o.mu.Unlock()
			o.events = slices.Concat(events[i:], o.events)
			wake(o.filled)
			return err
		}
	}
	return nil
}

func (o *eventOutbox) takeLost() (lost uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	lost = o.lost
	o.lost = 0
	return lost
}

// clean truncates text to maxText and replaces invalid UTF-8, which a client may have sent and which protobuf rejects.
func clean(text string) string { return strings.ToValidUTF8(text[:min(len(text), maxText)], "?") }

// logHandler is a slog.Handler that puts records into an outbox. It turns values into text, and ignores groups.
type logHandler struct {
	outbox     *eventOutbox
	level      slog.Level
	attributes []string // see control.Record
}

func (h *logHandler) Enabled(_ context.Context, level slog.Level) bool { return level >= h.level }

func (h *logHandler) WithGroup(string) slog.Handler { return h }

func (h *logHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	with := &logHandler{outbox: h.outbox, level: h.level, attributes: slices.Clone(h.attributes)}
	for _, a := range attrs {
		with.attributes = appendAttr(with.attributes, a)
	}
	return with
}

func (h *logHandler) Handle(_ context.Context, r slog.Record) error {
	record := &control.Record{
		UnixNanos: r.Time.UnixNano(), Level: int32(r.Level), Message: clean(r.Message), Attributes: slices.Clone(h.attributes),
	}
	r.Attrs(func(a slog.Attr) bool {
		record.Attributes = appendAttr(record.Attributes, a)
		return true
	})
	h.outbox.add(&control.Event{Kind: &control.Event_Record{Record: record}})
	return nil
}

func appendAttr(to []string, a slog.Attr) []string {
	return append(to, clean(a.Key), clean(a.Value.Resolve().String()))
}
