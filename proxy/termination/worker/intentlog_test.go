package worker

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"sttcp/proxy/termination/control"
)

// withStale returns the settings of a service with the servers 1 and 2.
func withStale(ids ...uint32) *control.Service {
	return &control.Service{Legs: 2, Servers: []*control.Server{
		{Id: 1, IsStale: slices.Contains(ids, 1)}, {Id: 2, IsStale: slices.Contains(ids, 2)},
	}}
}

// intentLogFixture plays the daemon and the Handler, with a fake clock.
type intentLogFixture struct {
	*testing.T
	intentLog
}

func testBooks(t *testing.T, test func(*intentLogFixture)) {
	synctest.Test(t, func(t *testing.T) {
		b := &intentLogFixture{T: t}
		b.follow(withStale())
		test(b)
	})
}

func (f *intentLogFixture) begin() <-chan func() {
	begun := make(chan func(), 1)
	go func() {
		end, _ := f.BeginWrite(f.Context())
		begun <- end
	}()
	synctest.Wait()
	return begun
}

func (f *intentLogFixture) keep(servers ...uint16) <-chan error {
	result := make(chan error, 1)
	go func() { result <- f.KeepOnly(f.Context(), servers) }()
	synctest.Wait()
	return result
}

func (f *intentLogFixture) storeIntent(id uint64) {
	settings := withStale()
	settings.StoredIntents = []uint64{id}
	f.follow(settings)
	synctest.Wait()
}

func (f *intentLogFixture) want(holds bool, what string) {
	f.Helper()
	if !holds {
		f.Fatalf("want that %s; the heartbeat has %v", what, f.writes())
	}
}

func TestBooksKeepOneOfTwoWrites(t *testing.T) {
	testBooks(t, func(b *intentLogFixture) {
		b.want(<-b.keep(2, 1) == nil && b.writes().HasUploads, "a complete write needs no daemon")
		for range 2 { // the second time, a copy has ended the mark
			b.follow(withStale())
			first, second, third := b.keep(1), b.keep(2), b.keep(1)
			b.want(len(first)+len(second) == 0 && len(b.writes().Partials) == 2, "partial writes wait")
			b.follow(withStale(2))
			b.want(<-first == nil && errors.Is(<-second, errStale) && <-third == nil, "only the writes at server 1 stand")
			b.want(<-b.keep(1) == nil && len(b.writes().Partials) == 0, "the mark serves later writes")
		}
	})
}

func TestBooksReportOutlivesSession(t *testing.T) {
	testBooks(t, func(b *intentLogFixture) {
		ctx, cancel := context.WithCancel(b.Context())
		cancel()
		b.want(b.KeepOnly(ctx, []uint16{1}) != nil, "the write is not confirmed")
		b.follow(withStale())
		b.want(len(b.writes().Partials) == 1 && b.freeze().HasWrites, "the report stays")
	})
}

func TestBooksIntent(t *testing.T) {
	testBooks(t, func(b *intentLogFixture) {
		begun := b.begin()
		prev := b.writes().Intent
		b.want(len(begun) == 0, "a write waits for its intent")
		b.storeIntent(prev)
		b.want(len(begun) == 1, "the stored intent releases it")
		(<-begun)()
		b.want(b.writes().Intent == 0, "a refused write leaves no intent")

		begun = b.begin()
		b.storeIntent(prev)
		b.want(len(begun) == 0, "a former intent does not count")
		end := <-begun // the daemon is away
		<-b.keep(1, 2)
		end()
		begun = b.begin()
		b.want(len(begun) == 1, "a burst waits only once")
		time.Sleep(2 * intentLingers)
		b.want(b.writes().Intent != 0, "a long write keeps the intent")
		<-b.keep(1, 2)
		(<-begun)()
		time.Sleep(2 * intentLingers)
		b.want(b.writes().Intent == 0, "a pause ends the intent")
	})
}

func TestBooksFreeze(t *testing.T) {
	testBooks(t, func(b *intentLogFixture) {
		end := <-b.begin()
		frozen := withStale()
		frozen.FreezeId = "f"
		b.follow(frozen)
		held := b.begin()
		b.want(len(held) == 0 && b.freeze().HasWrites, "only the earlier write is in flight")
		<-b.keep(1, 2)
		end()
		b.want(b.freeze().Id == "f" && !b.freeze().HasWrites && b.writes().Intent == 0, "the freeze is complete")
		b.follow(withStale())
		(<-held)()
	})
}

func TestBooksLeaveChoiceToSuccessor(t *testing.T) {
	testBooks(t, func(b *intentLogFixture) {
		<-b.begin()
		b.storeIntent(b.writes().Intent)
		standby := withStale()
		standby.StandbyShards = 1
		b.follow(standby)
		b.want(errors.Is(<-b.keep(2), errStandby) && len(b.writes().Partials) == 0, "a standby reports nothing")
	})
}

// TestBooksWithOneLeg checks that the daemon learns of uploads, because an edit to two legs must then make a server stale.
func TestBooksWithOneLeg(t *testing.T) {
	testBooks(t, func(b *intentLogFixture) {
		b.follow(&control.Service{Legs: 1})
		b.want(len(b.begin()) == 1 && b.writes().Intent == 0 && b.writes().HasUploads, "the write is reported, and needs no intent")
	})
}

func TestRemovedServiceTakesNoWrite(t *testing.T) {
	if _, err := new(intentLog).BeginWrite(t.Context()); !errors.Is(err, errRemoved) {
		t.Errorf("the write begins with %v", err)
	}
}
