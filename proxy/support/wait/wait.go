// Package wait provides sleeps, polling and timeouts that a context can cancel.
package wait

import (
	"context"
	"sync"
	"time"
)

// Sleep waits for d. It returns false if ctx ends first.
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

// Poll calls done until it returns true. If ctx ends first, it returns the cause.
func Poll(ctx context.Context, done func() bool) error {
	for !done() {
		if !Sleep(ctx, PollEvery) {
			return context.Cause(ctx)
		}
	}
	return nil
}

// Go runs a loop in the background. stop cancels the loop's context and waits until the loop has returned.
func Go(loop func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var ended sync.WaitGroup
	ended.Go(func() { loop(ctx) })
	return func() {
		cancel()
		ended.Wait()
	}
}

// precision is how late a timer may fire in a process that is running normally.
const precision = 100 * time.Millisecond

// HasOverslept reports whether this process missed a deadline, for example because it was stopped or starved of CPU. Replies
// may then be waiting unread, so the expiry is not evidence against a peer. The zero time means no deadline.
func HasOverslept(now, deadline time.Time) bool {
	return !deadline.IsZero() && now.Sub(deadline) > precision
}

// AfterRunning is like time.AfterFunc, but does not count time during which this process was stopped or starved of CPU. Use it where a
// stall of this process would otherwise be blamed on a peer. stop reports whether it has prevented the call of f. It waits for a call
// that has begun, so f must not call stop.
func AfterRunning(d time.Duration, f func()) (stop func() bool) {
	var mu sync.Mutex // guards d, timer and isPending
	var timer *time.Timer
	isPending := true
	mu.Lock()
	defer mu.Unlock()
	timer = time.AfterFunc(min(d, precision), func() {
		mu.Lock()
		defer mu.Unlock()
		switch d -= precision; {
		case !isPending:
		case d > 0:
			timer.Reset(min(d, precision))
		default:
			isPending = false
			f()
		}
	})
	return func() (wasPending bool) {
		mu.Lock()
		defer mu.Unlock()
		timer.Stop()
		wasPending, isPending = isPending, false
		return wasPending
	}
}

// WithRunningTimeout is like context.WithTimeout, but counts time as AfterRunning does. After the timeout, context.Cause returns
// context.DeadlineExceeded.
func WithRunningTimeout(parent context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	stop := AfterRunning(timeout, func() { cancel(context.DeadlineExceeded) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}
