// Package wait has the waits that end with a context.
package wait

import (
	"context"
	"sync"
	"time"
)

// Sleep waits for a time. It returns false if ctx has ended before.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// PollEvery is the interval at which Poll checks its condition.
const PollEvery = 25 * time.Millisecond

// Poll calls done until it returns true. If ctx ends before, it returns the cause.
func Poll(ctx context.Context, done func() bool) error {
	for !done() {
		if !Sleep(ctx, PollEvery) {
			return context.Cause(ctx)
		}
	}
	return nil
}

// Go runs a loop in the background. stop ends the loop's context, and waits until the loop has returned.
func Go(loop func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var ended sync.WaitGroup
	ended.Go(func() { loop(ctx) })
	return func() {
		cancel()
		ended.Wait()
	}
}
