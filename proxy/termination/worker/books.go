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
	// intentLingers is how long an intent outlasts the last change of files, so that the next write need not wait for the disk.
	intentLingers = time.Second
	// intentTimeout limits the wait until an intent is stored. Writes go on while the daemon is away or its disk is slow.
	intentTimeout = 250 * time.Millisecond
)

var (
	errStale   = errors.New("the servers that have executed the write are stale")
	errStandby = errors.New("another gateway has taken over")
)

// books is the ftpproxy.Bookkeeper of a service. Each heartbeat carries its whole state to the daemon, and the settings carry the
// answers back. So nothing is lost if a daemon ends before it has stored a decision: the next daemon gets the same state.
type books struct {
	beatNow chan<- struct{} // asks for a heartbeat

	mu         sync.Mutex // guards the fields below, and those of the intent
	latest     *control.Service
	thawed     chan struct{} // closed at the end of the freeze; nil if there is no freeze
	inFlight   int
	intent     *intent // nil while clients do not write
	partials   []*partialWrite
	hasUploads bool
}

// intent announces a burst of writes, so that the servers do not count as equal if this worker dies. See servers.Intents.
type intent struct {
	id        uint64
	stored    chan struct{} // closed when isStored is set
	isStored  bool
	waitUntil time.Time   // writes do not wait for stored after this time
	changedAt time.Time   // when a write has last changed files
	lingering *time.Timer // runs endIntentIfDue; may be nil
}

// partialWrite stands for the writes that only certain servers have executed, until the daemon has decided about them.
type partialWrite struct {
	servers []uint32 // sorted
	decided chan struct{}
	err     error // valid when decided is closed
}

// BeginWrite implements ftpproxy.Bookkeeper.
func (b *books) BeginWrite(ctx context.Context) (end func(), err error) {
	for ctx.Err() == nil {
		if b.isRemoved() { // nobody would record a server that misses the write
			return nil, errRemoved
		}
		unstored, thawed := b.tryBegin()
		if thawed == nil {
			return b.awaitIntent(ctx, unstored)
		}
		select {
		case <-thawed:
		case <-ctx.Done():
		}
	}
	return nil, ctx.Err()
}

func (b *books) isRemoved() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.latest == nil
}

// tryBegin counts a write as in flight, and returns its intent unless that is stored. During a freeze it only returns thawed.
func (b *books) tryBegin() (unstored *intent, thawed <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.thawed != nil {
		return nil, b.thawed
	}
	b.inFlight++
	if b.latest.GetLegs() < 2 { // the servers are not meant to be equal, and KeepOnly will not be called
		b.noteUpload()
		return nil, nil
	}
	if b.intent == nil {
		b.intent = &intent{id: 1 + rand.Uint64N(math.MaxInt64), stored: make(chan struct{}), waitUntil: time.Now().Add(intentTimeout)}
		wake(b.beatNow)
	}
	if b.intent.isStored {
		return nil, nil
	}
	return b.intent, nil
}

// awaitIntent completes BeginWrite for a write that is in flight. unstored may be nil.
func (b *books) awaitIntent(ctx context.Context, unstored *intent) (end func(), err error) {
	if unstored != nil {
		select {
		case <-unstored.stored:
		case <-time.After(time.Until(unstored.waitUntil)):
		case <-ctx.Done():
			b.endWrite()
			return nil, ctx.Err()
		}
	}
	return sync.OnceFunc(b.endWrite), nil
}

func (b *books) endWrite() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.inFlight--
	b.endIntentIfDue()
}

// endIntentIfDue ends the intent, or schedules its end, if no write is in flight. The caller holds mu.
func (b *books) endIntentIfDue() {
	if b.intent == nil || b.inFlight > 0 {
		return
	}
	rest := time.Until(b.intent.changedAt.Add(intentLingers))
	expectsWrites := b.thawed == nil && !b.latest.IsLeaving(control.FirstShard)
	switch {
	case rest <= 0, !expectsWrites:
		b.intent = nil
		wake(b.beatNow)
	case b.intent.lingering != nil:
		b.intent.lingering.Reset(rest)
	default:
		b.intent.lingering = time.AfterFunc(rest, func() {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.endIntentIfDue()
		})
	}
}

// endLastIntent ends the intent of a worker whose last client has left.
func (b *books) endLastIntent() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.inFlight == 0 { // a write that has never ended counts as interrupted
		b.intent = nil
	}
}

// noteUpload records that clients have changed files. The caller holds mu.
func (b *books) noteUpload() {
	if b.intent != nil {
		b.intent.changedAt = time.Now()
	}
	if !b.hasUploads {
		b.hasUploads = true
		wake(b.beatNow)
	}
}

// KeepOnly implements ftpproxy.Bookkeeper.
func (b *books) KeepOnly(ctx context.Context, servers []uint16) error {
	ids := make([]uint32, len(servers))
	for i, id := range servers {
		ids[i] = uint32(id)
	}
	slices.Sort(ids)
	undecided, err := b.enter(ids)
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

// enter enters a write that some servers have executed. It returns either what to wait for, or the result of KeepOnly.
func (b *books) enter(servers []uint32) (undecided *partialWrite, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.noteUpload()
	if isDecided, err := b.verdict(servers); isDecided {
		return nil, err
	}
	for _, partial := range b.partials {
		if slices.Equal(partial.servers, servers) {
			return partial, nil
		}
	}
	undecided = &partialWrite{servers: servers, decided: make(chan struct{})}
	b.partials = append(b.partials, undecided)
	wake(b.beatNow)
	return undecided, nil
}

// verdict returns what the settings say about a write that some servers have executed. The caller holds mu.
func (b *books) verdict(servers []uint32) (isDecided bool, err error) {
	if b.latest == nil {
		return true, errRemoved
	}
	// The successor has found the intent, and has chosen a server. A report could make just that server stale.
	if b.latest.IsStandby(control.FirstShard) && b.intent != nil && b.intent.isStored {
		return true, errStandby
	}
	having, lacking := 0, 0
	for _, server := range b.latest.Servers {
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

// follow applies new settings, which may be nil, and wakes the writes that have waited for them.
func (b *books) follow(settings *control.Service) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.latest = settings
	switch isFrozen := settings.GetFreezeId() != ""; {
	case isFrozen && b.thawed == nil:
		b.thawed = make(chan struct{})
	case !isFrozen && b.thawed != nil:
		close(b.thawed)
		b.thawed = nil
	}
	if own := b.intent; own != nil && !own.isStored && slices.Contains(settings.GetStoredIntents(), own.id) {
		own.isStored = true
		close(own.stored)
	}
	var undecided []*partialWrite
	for _, partial := range b.partials {
		if isDecided, err := b.verdict(partial.servers); isDecided {
			partial.err = err
			close(partial.decided)
		} else {
			undecided = append(undecided, partial)
		}
	}
	b.partials = undecided
	b.endIntentIfDue()
}

// writes returns the state for a heartbeat.
func (b *books) writes() *control.Writes {
	b.mu.Lock()
	defer b.mu.Unlock()
	out := &control.Writes{HasUploads: b.hasUploads}
	if b.intent != nil {
		out.Intent = b.intent.id
	}
	for _, partial := range b.partials {
		out.Partials = append(out.Partials, &control.PartialWrite{Servers: partial.servers})
	}
	return out
}

// freeze returns the state for a listing.
func (b *books) freeze() *control.Freeze {
	b.mu.Lock()
	defer b.mu.Unlock()
	return &control.Freeze{Id: b.latest.GetFreezeId(), HasWrites: b.inFlight > 0 || len(b.partials) > 0}
}
