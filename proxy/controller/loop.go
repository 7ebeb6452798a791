package controller

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"sttcp/proxy/servers"
	"sttcp/proxy/support/wait"
)

// loop is the only goroutine that changes the state of services and groups, so that state has no lock. It steps a group, carries out the
// effects, and publishes the result (package state). Other goroutines read what it has published, and reach it through post and call. A
// function that uses its state says "It runs in the loop".
//
// The loop never blocks on anything else. It only steps state machines and writes to the data plane. Other goroutines handle disk I/O,
// netlink, nftables, connection counts and calls to other nodes, and post their results. Any goroutine may therefore wait for the loop,
// whatever locks it holds.
type loop struct {
	*goroutineGroup               // the loop itself, and the work that it has started
	stopped         chan struct{} // closed when run has returned
	inbox           chan func()   // functions to run, in order
}

func newLoop() *loop {
	return &loop{goroutineGroup: newGoroutineGroup(), stopped: make(chan struct{}), inbox: make(chan func(), inboxSize)}
}

// inboxSize is the number of messages that can wait for the loop. When the inbox is full, senders block.
const inboxSize = 1024

var errClosed = errors.New("the gateway has stopped")

// run handles the inbox until ctx ends.
func (l *loop) run(ctx context.Context) {
	defer close(l.stopped)
	for {
		select {
		case <-ctx.Done():
			return
		case handle := <-l.inbox:
			handle()
		}
	}
}

// post makes the loop run f after everything that was posted before. After Close it does nothing. The loop itself must
// not use post or call.
func (l *loop) post(f func()) {
	select {
	case l.inbox <- f:
	case <-l.ctx.Done():
	}
}

// call is like post, but waits for f and returns its error. After Close it returns errClosed.
func (l *loop) call(f func() error) error {
	result := make(chan error, 1)
	l.post(func() { result <- f() })
	select {
	case err := <-result:
		return err
	case <-l.stopped:
		return errClosed
	}
}

// catchUp waits until the loop has handled everything that was posted before.
func (l *loop) catchUp() { _ = l.call(func() error { return nil }) }

// eventSender delivers events to a group's state machine. Components that observe servers are given an eventSender instead of the group
// itself.
type eventSender struct {
	loop *loop
	step func(servers.Event) // passes an event to the group, and carries out the effects; only for callers in the loop
}

// report sends an event to the group. It does not wait for the effects.
func (e *eventSender) report(event servers.Event) { e.loop.post(func() { e.step(event) }) }

// goroutineGroup is a set of goroutines that are stopped together.
type goroutineGroup struct {
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
}

func newGoroutineGroup() *goroutineGroup {
	ctx, cancel := context.WithCancel(context.Background())
	return &goroutineGroup{ctx: ctx, cancel: cancel}
}

// start runs f in a new goroutine. f must return when its context ends.
func (g *goroutineGroup) start(f func(context.Context)) { g.running.Go(func() { f(g.ctx) }) }

// end cancels the goroutines and waits for them to return.
func (g *goroutineGroup) end() {
	g.cancel()
	g.running.Wait()
}

// wake wakes the goroutine that waits for a channel with a capacity of 1. It never blocks.
func wake(wanted chan<- struct{}) {
	select {
	case wanted <- struct{}{}:
	default:
	}
}

// periodicTask is a task that repeat runs at an interval.
type periodicTask struct {
	what string // completes the log message "failed to"
	do   func() error
}

// repeat runs tasks at an interval until ctx ends. It logs an error only if it differs from the task's last one.
func repeat(ctx context.Context, log *slog.Logger, interval time.Duration, tasks ...periodicTask) {
	lastErrors := make([]string, len(tasks))
	for wait.Sleep(ctx, interval) {
		for i, each := range tasks {
			text := ""
			if err := each.do(); err != nil {
				text = err.Error()
			}
			if text != "" && text != lastErrors[i] {
				log.Error("failed to "+each.what, "error", text)
			}
			lastErrors[i] = text
		}
	}
}
