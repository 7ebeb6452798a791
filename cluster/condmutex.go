package cluster

import (
	"context"
	"sync"
)

// condMutex is a mutex whose users can wait for a change of the guarded state.
type condMutex struct {
	sync.Mutex
	changed chan struct{} // nil while nobody waits
}

// change calls f with the mutex held and wakes all waiters.
func (mu *condMutex) change(f func()) {
	mu.Lock()
	defer mu.Unlock()
	f()
	if mu.changed != nil {
		close(mu.changed)
		mu.changed = nil
	}
}

// await waits until isDone returns true, or returns ctx's error. It calls isDone with the mutex held, once at the start and after each
// change.
func (mu *condMutex) await(ctx context.Context, isDone func() bool) error {
	for {
		mu.Lock()
		if isDone() {
			mu.Unlock()
			return nil
		}
		if mu.changed == nil {
			mu.changed = make(chan struct{})
		}
		changed := mu.changed
		mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// signal wakes the goroutine that waits for c, which has a buffer of one. It never blocks.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
