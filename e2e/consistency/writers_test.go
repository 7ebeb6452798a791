package consistency

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
)

const (
	// clientTimeout outlasts a freeze, a takeover and a failover.
	clientTimeout = 30 * time.Second
	busyPace      = 50 * time.Millisecond // between two writes of a busy writer
	slowWrite     = 1500 * time.Millisecond
	keysOfWriter  = 8
)

// clientResults contains what the clients of the promise test have experienced. Its methods may run concurrently.
type clientResults struct {
	mu        sync.Mutex
	confirmed map[string]string // the last value of each key, unless a write of it is under way or has failed
	writes    int
	sums      map[string]bool  // the responses to increments of the shared counter
	ended     map[string]error // by the client's address: the connections that have failed
}

func newClientResults() *clientResults {
	return &clientResults{confirmed: map[string]string{}, sums: map[string]bool{}, ended: map[string]error{}}
}

func (r *clientResults) with(do func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	do()
}

// checkHas returns an error if a server lacks a write that was confirmed before its dump, and has not been replaced since.
func (r *clientResults) checkHas(db database) error {
	var before map[string]string
	r.with(func() { before = maps.Clone(r.confirmed) })
	dump, err := db.dump()
	if err != nil {
		return err
	}
	stored := valuesOf(dump)
	r.with(func() {
		for key, value := range before {
			if stored[key] != value && r.confirmed[key] == value {
				err = fmt.Errorf("%s is %q, but %q was confirmed", key, stored[key], value)
			}
		}
	})
	return err
}

// valuesOf returns the values in a dump by their keys.
func valuesOf(dump string) map[string]string {
	values := map[string]string{}
	for words := strings.Fields(dump); len(words) >= 2; words = words[2:] {
		values[words[0]] = words[1]
	}
	return values
}

// writer is a client with one connection and some keys of its own.
type writer struct {
	labtest.T
	store         store
	from          *lab.Host
	to            netip.Addr
	clientResults *clientResults
	name          string
	isBusy        atomic.Bool // it writes without being asked

	sharesCounter bool // see subject

	mu   sync.Mutex // held during a request; guards the fields below
	db   database   // nil: the next write connects
	keys [keysOfWriter]string
	n    int // number of its writes
}

// start lets the writer write whenever it is busy, until the test ends.
func (w *writer) start() {
	client := rig.Repeat(busyPace, func() error {
		if w.isBusy.Load() {
			_ = w.write(0) // the ledger has the error
		}
		return nil
	})
	w.Cleanup(w.hangUp)
	w.Cleanup(func() { w.Must(client.End(context.Background())) })
}

// write reads the last confirmed value, and then writes another key. After an error it closes the connection.
func (w *writer) write(takes time.Duration) (err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.db == nil {
		if w.db, err = w.store.connect(w.from, w.to, patientTimeout); err != nil {
			return err
		}
		w.clientResults.with(func() { delete(w.clientResults.ended, w.db.LocalAddr().String()) }) // the port may have been used before
	}
	err = w.db.SetDeadline(time.Now().Add(clientTimeout))
	if err == nil {
		err = w.readLast()
	}
	if err == nil && w.sharesCounter {
		err = w.increment()
	}
	if err == nil {
		err = w.writeNext(takes)
	}
	if err != nil && !errors.Is(err, errRefused) {
		w.clientResults.with(func() { w.clientResults.ended[w.db.LocalAddr().String()] = err })
	}
	if err != nil {
		w.close()
	}
	return err
}

func (w *writer) readLast() error {
	key := w.keys[w.n%keysOfWriter]
	var want string
	w.clientResults.with(func() { want = w.clientResults.confirmed[key] })
	if want == "" {
		return nil
	}
	got, err := w.db.execute(request{verb: read, key: key})
	if err == nil && got != want {
		w.Errorf("lost write: client %s has written %s = %q, and reads %q", w.name, key, want, got)
	}
	return err
}

func (w *writer) increment() error {
	sum, err := w.db.execute(request{verb: increment, key: "counter"})
	if err != nil {
		return err
	}
	w.clientResults.with(func() {
		if w.clientResults.sums[sum] {
			w.Errorf("lost write: the shared counter has reached %s twice", sum)
		}
		w.clientResults.sums[sum] = true
	})
	return nil
}

func (w *writer) writeNext(takes time.Duration) error {
	w.n++
	key := &w.keys[w.n%keysOfWriter]
	if *key == "" {
		*key = fmt.Sprintf("%s-%d", w.name, w.n)
	}
	value := fmt.Sprintf("value%d", w.n)
	w.clientResults.with(func() { delete(w.clientResults.confirmed, *key) })
	if _, err := w.db.execute(request{verb: write, key: *key, value: value, takes: takes}); err != nil {
		*key = "" // a server may execute the write at any later time
		return err
	}
	w.clientResults.with(func() {
		w.clientResults.confirmed[*key] = value
		w.clientResults.writes++
	})
	return nil
}

// hangUp closes the connection when its request has ended.
func (w *writer) hangUp() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.close()
}

func (w *writer) close() {
	if w.db != nil {
		_ = w.db.Close() // no request is under way
		w.db = nil
	}
}
