package worker

import (
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"sttcp/proxy/termination/control"
)

const (
	// intentLingers is how long an intent outlasts the last file change, so that the next write need not wait for the disk.
	intentLingers = time.Second
	// intentTimeout limits the wait until an intent is stored. Writes continue while the daemon is down or its disk is slow.
	intentTimeout = 250 * time.Millisecond
)

var (
	errStale   = errors.New("the servers that executed the write are stale")
	errStandby = errors.New("another gateway has taken over")
)

// intentLog is the ftpproxy.IntentLog of a service. Each heartbeat carries its whole state to the daemon, and the settings
// carry the answers back, so nothing is lost if a daemon exits before it has stored a decision: the next daemon receives the
// same state.
type intentLog struct {
	beatNow chan<- struct{} // asks for a heartbeat

	mu         sync.Mutex // guards the fields below, and those of the intent
	latest     *control.Service
	thawed     chan struct{} // closed at the end of the freeze; nil if there is no freeze
	inFlight   int
	intent     *writeIntent // nil while clients are not writing
	partials   []*underReplicatedWrite
	hasUploads bool
}

// writeIntent announces a burst of writes, so that the servers are not assumed to be equal if this worker dies. See
// servers.WriteIntents.
type writeIntent struct {
	id        uint64
	stored    chan struct{} // closed when isStored is set
	isStored  bool
	waitUntil time.Time   // writes do not wait for stored after this time
	changedAt time.Time   // when a write last changed files
	lingering *time.Timer // runs endIntentIfDue; may be nil
}

// underReplicatedWrite represents the writes that only certain servers have executed, until the daemon has decided how to
// handle them.
type underReplicatedWrite struct {
	servers []uint32 // sorted
	decided chan struct{}
	err     error // valid when decided is closed
}

// BeginWrite implements ftpproxy.IntentLog.
func (l *intentLog) BeginWrite(ctx context.Context) (end func(), err error) {
	for ctx.Err() == nil {
		if l.isRemoved() { // nobody would record a server that misses the write
			return nil, errRemoved
		}
		unstored, thawed := l.tryBegin()
		if thawed == nil {
			return l.awaitIntent(ctx, unstored)
		}
		select {
		case <-thawed:
		case <-ctx.Done():
		}
	}
	return nil, ctx.Err()
}

func (l *intentLog) isRemoved() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.latest == nil
}

// tryBegin counts a write as in flight, and returns its intent unless the intent is already stored. During a freeze it only
// returns thawed.
func (l *intentLog) tryBegin() (unstored *writeIntent, thawed <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.thawed != nil {
		return nil, l.thawed
	}
	l.inFlight++
	if l.latest.GetLegs() < 2 { // the servers are not meant to be equal, and KeepOnly will not be called
		l.recordUpload()
		return nil, nil
	}
	if l.intent == nil {
		l.intent = &writeIntent{id: 1 + rand.Uint64N(math.MaxInt64), stored: make(chan struct{}), waitUntil: time.Now().Add(intentTimeout)}
		wake(l.beatNow)
	}
	if l.intent.isStored {
		return nil, nil
	}
	return l.intent, nil
}

// awaitIntent completes BeginWrite for a write that is in flight. unstored may be nil.
func (l *intentLog) awaitIntent(ctx context.Context, unstored *writeIntent) (end func(), err error) {
	if unstored != nil {
		select {
		case <-unstored.stored:
		case <-time.After(time.Until(unstored.waitUntil)):
		case <-ctx.Done():
			l.endWrite()
			return nil, ctx.Err()
		}
	}
	return sync.OnceFunc(l.endWrite), nil
}

func (l *intentLog) endWrite() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.inFlight--
	l.endIntentIfDue()
}

// endIntentIfDue ends the intent, or schedules its end, if no write is in flight. The caller holds mu.
func (l *intentLog) endIntentIfDue() {
	if l.intent == nil || l.inFlight > 0 {
		return
	}
	rest := time.Until(l.intent.changedAt.Add(intentLingers))
	expectsWrites := l.thawed == nil && !l.latest.IsLeaving(control.FirstShard)
	switch {
	case rest <= 0, !expectsWrites:
		l.intent = nil
		wake(l.beatNow)
	case l.intent.lingering != nil:
		l.intent.lingering.Reset(rest)
	default:
		l.intent.lingering = time.AfterFunc(rest, func() {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.endIntentIfDue()
		})
	}
}

// endLastIntent ends the intent of a worker whose last client has left.
func (l *intentLog) endLastIntent() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.inFlight == 0 { // a write that never ended is treated as interrupted
		l.intent = nil
	}
}

// recordUpload records that clients have changed files. The caller holds mu.
func (l *intentLog) recordUpload() {
	if l.intent != nil {
		l.intent.changedAt = time.Now()
	}
	if !l.hasUploads {
		l.hasUploads = true
		wake(l.beatNow)
	}
}

// KeepOnly implements ftpproxy.IntentLog.
func (l *intentLog) KeepOnly(ctx context.Context, servers []uint16) error {
	ids := make([]uint32, len(servers))
	for i, id := range servers {
		ids[i] = uint32(id)
	}
	slices.Sort(ids)
	undecided, err := l.enter(ids)
	if undecided == nil {
		return err
	}
	select {
	case <-undecided.decided:
		return undecided.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// enter registers a write that the given servers executed. It returns either a record to wait on, or the result of KeepOnly.
func (l *intentLog) enter(servers []uint32) (undecided *underReplicatedWrite, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.recordUpload()
	if isDecided, err := l.verdict(servers); isDecided {
		return nil, err
	}
	for _, partial := range l.partials {
		if slices.Equal(partial.servers, servers) {
			return partial, nil
		}
	}
	undecided = &underReplicatedWrite{servers: servers, decided: make(chan struct{})}
	l.partials = append(l.partials, undecided)
	wake(l.beatNow)
	return undecided, nil
}

// verdict returns the outcome, according to the current settings, of a write that the given servers executed. The caller holds mu.
func (l *intentLog) verdict(servers []uint32) (isDecided bool, err error) {
	if l.latest == nil {
		return true, errRemoved
	}
	// The gateway that took over found the intent and chose a server. A report could make that very server stale.
	if l.latest.IsStandby(control.FirstShard) && l.intent != nil && l.intent.isStored {
		return true, errStandby
	}
	having, lacking := 0, 0
	for _, server := range l.latest.Servers {
		switch {
		case server.IsStale:
		case slices.Contains(servers, server.Id):
			having++
		default:
			lacking++
		}
	}
	if having == 0 {
		return true, errStale
	}
	return lacking == 0, nil
}

// follow applies new settings, which may be nil, and wakes the writes that were waiting for them.
func (l *intentLog) follow(settings *control.Service) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.latest = settings
	switch isFrozen := settings.GetFreezeId() != ""; {
	case isFrozen && l.thawed == nil:
		l.thawed = make(chan struct{})
	case !isFrozen && l.thawed != nil:
		close(l.thawed)
		l.thawed = nil
	}
	if own := l.intent; own != nil && !own.isStored && slices.Contains(settings.GetStoredIntents(), own.id) {
		own.isStored = true
		close(own.stored)
	}
	var undecided []*underReplicatedWrite
	for _, partial := range l.partials {
		if isDecided, err := l.verdict(partial.servers); isDecided {
			partial.err = err
			close(partial.decided)
		} else {
			undecided = append(undecided, partial)
		}
	}
	l.partials = undecided
	l.endIntentIfDue()
}

// writes returns the state for a heartbeat.
func (l *intentLog) writes() *control.Writes {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := &control.Writes{HasUploads: l.hasUploads}
	if l.intent != nil {
		out.Intent = l.intent.id
	}
	for _, partial := range l.partials {
		out.Partials = append(out.Partials, &control.PartialWrite{Servers: partial.servers})
	}
	return out
}

// freeze returns the state for a listing.
func (l *intentLog) freeze() *control.Freeze {
	l.mu.Lock()
	defer l.mu.Unlock()
	return &control.Freeze{Id: l.latest.GetFreezeId(), HasWrites: l.inFlight > 0 || len(l.partials) > 0}
}
