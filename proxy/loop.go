package proxy

import (
	"context"
	"errors"
	"sync"
	"time"

	"sttcp/proxy/servers"
)

// The loop is the only goroutine that uses the state of services and groups, so that state has no lock. Other
// goroutines reach it by report, post and call. A function that uses the state says "It runs in the loop".
//
// The loop waits for nobody. It only steps state machines and writes to the plane. Disk, netlink, nftables, counts of
// connections and other nodes are the work of other goroutines, which post their results. So any goroutine may wait
// for the loop, whatever locks it holds.

// inboxSize is the number of messages that can wait for the loop. When the inbox is full, senders wait.
const inboxSize = 1024

var errClosed = errors.New("the gateway has stopped")

// run is the loop.
func (c *Controller) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case handle := <-c.inbox:
			handle()
		}
	}
}

// post makes the loop run f after everything that was posted before. After Close it does nothing. The loop itself must
// not use post or call.
func (c *Controller) post(f func()) {
	select {
	case c.inbox <- f:
	case <-c.loop.ctx.Done():
	}
}

// call is like post, but waits for f and returns its error. After Close it returns errClosed.
func (c *Controller) call(f func() error) error {
	result := make(chan error, 1)
	c.post(func() { result <- f() })
	select {
	case err := <-result:
		return err
	case <-c.loop.ended:
		return errClosed
	}
}

// catchUp waits until the loop has handled everything that was posted before.
func (c *Controller) catchUp() { _ = c.call(func() error { return nil }) }

// report sends an event to a group. It does not wait for the effects.
func (c *Controller) report(g *group, event servers.Event) { c.post(func() { c.step(g, event) }) }

// reporter returns report for one group.
func (c *Controller) reporter(g *group) func(servers.Event) {
	return func(event servers.Event) { c.report(g, event) }
}

// tasks are goroutines that end together.
type tasks struct {
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
	ended   chan struct{} // closed when end has waited for all of them
}

func newTasks() *tasks {
	ctx, cancel := context.WithCancel(context.Background())
	return &tasks{ctx: ctx, cancel: cancel, ended: make(chan struct{})}
}

// start runs f in a new goroutine. f must return when its context ends.
func (t *tasks) start(f func(context.Context)) { t.running.Go(func() { f(t.ctx) }) }

// end ends all tasks and waits for them. Later calls by the same goroutine do nothing.
func (t *tasks) end() {
	if t.ctx.Err() == nil {
		t.cancel()
		t.running.Wait()
		close(t.ended)
	}
}

// sleep waits for a time. It returns false if ctx has ended before.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// pollEvery is the interval at which poll checks its condition.
const pollEvery = 25 * time.Millisecond

// poll calls done until it returns true or ctx ends.
func poll(ctx context.Context, done func() bool) error {
	for !done() {
		if !sleep(ctx, pollEvery) {
			return ctx.Err()
		}
	}
	return nil
}
