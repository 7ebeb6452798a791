package rig

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"sttcp/e2e/harness/lab"
)

// Client runs a test's client in the background while the test injects faults. It records the client's progress, its pauses,
// and the error that has ended it. The work function must check each response, and report a wrong response as
// content.ErrWrong. The test decides which errors and pauses are acceptable.
type Client struct {
	*Progress
	Conn *Conn // nil unless Talk has started the client

	err  error // valid when done is closed
	done chan struct{}
}

// StartClient starts a client.
func StartClient(work func(*Progress) error) *Client {
	c := &Client{Progress: NewProgress(), done: make(chan struct{})}
	go func() {
		defer close(c.done)
		c.err = work(c.Progress)
	}()
	return c
}

// Talk starts a client that has a single connection. After its work the client hangs up: see Conn.HangUp.
func Talk(conn *Conn, work func(*Conn, *Progress) error) *Client {
	c := StartClient(func(p *Progress) error {
		if err := work(conn, p); err != nil {
			return err
		}
		return conn.HangUp()
	})
	c.Conn = conn
	return c
}

// Repeat starts a client that calls request in a loop, with a pause of think before each call. It ends at the first error, or
// after MayEnd.
func Repeat(think time.Duration, request func() error) *Client {
	return StartClient(func(p *Progress) error {
		for ending := p.Ending(0); !ending.Over(); {
			p.Think(think)
			if err := request(); err != nil {
				return err
			}
			p.Add(1)
		}
		return nil
	})
}

// Running reports whether the client still works.
func (c *Client) Running() bool {
	select {
	case <-c.done:
		return false
	default:
		return true
	}
}

// Err returns the error that has ended the client. It is nil while the client works.
func (c *Client) Err() error {
	if c.Running() {
		return nil
	}
	return c.err
}

// Reach waits until the client's progress has a value. It fails if the client ends before that.
func (c *Client) Reach(ctx context.Context, n int64) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return lab.Until(ctx, fmt.Sprintf("progress to %d", n), func() error {
		isRunning, have := c.Running(), c.Value()
		switch {
		case have >= n:
			return nil
		case !isRunning:
			cancel()
			return errors.Join(errors.New("the client has ended"), c.err)
		}
		return fmt.Errorf("the client is at %d", have)
	})
}

// End allows the client to end, waits until it has ended, and returns its error.
func (c *Client) End(ctx context.Context) error {
	c.MayEnd()
	select {
	case <-c.done:
		return c.err
	case <-ctx.Done():
		return fmt.Errorf("wait for the end of the client: at %d: %w", c.Value(), ctx.Err())
	}
}

// Progress records how much a client has done, in bytes, requests or batches, and when it had to wait. Its methods may
// run concurrently.
type Progress struct {
	mayEnd atomic.Bool

	mu   sync.Mutex // guards the following fields
	n    int64
	last time.Time // of the latest progress
	gaps []gap
}

// gap is a time without progress.
type gap struct{ from, to time.Time }

// minGap is the length of the shortest recorded gap.
const minGap = 5 * time.Millisecond

// NewProgress returns the record of a client that begins now.
func NewProgress() *Progress { return &Progress{last: time.Now()} }

// Add records n more units.
func (p *Progress) Add(n int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if now.Sub(p.last) >= minGap {
		p.gaps = append(p.gaps, gap{p.last, now})
	}
	p.n += n
	p.last = now
}

// Think sleeps for d, and does not count that time as a stall.
func (p *Progress) Think(d time.Duration) {
	time.Sleep(d)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.last = p.last.Add(d)
}

// Wake restarts the stall timer after the client has been idle on purpose.
func (p *Progress) Wake() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.last = time.Now()
}

// Waited returns how long the client has been waiting for its next progress.
func (p *Progress) Waited() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Since(p.last)
}

// Value returns the number of units so far.
func (p *Progress) Value() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.n
}

// Stall returns the longest time without progress that has ended after a given time.
func (p *Progress) Stall(since time.Time) time.Duration { return p.StallDuring(since, time.Now()) }

// StallDuring returns the longest time without progress that overlaps a period.
func (p *Progress) StallDuring(from, to time.Time) (longest time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, g := range p.gaps {
		if g.to.After(from) && g.from.Before(to) {
			longest = max(longest, g.to.Sub(g.from))
		}
	}
	return longest
}

// MayEnd allows an endless client to end.
func (p *Progress) MayEnd() { p.mayEnd.Store(true) }

// Ending tells an endless client when to end.
type Ending struct {
	progress  *Progress
	stepsLeft int
}

// Ending returns an Ending that lets the client run for some more steps after MayEnd, to show that the connection still
// works.
func (p *Progress) Ending(steps int) *Ending { return &Ending{progress: p, stepsLeft: steps} }

// Over reports whether the client must end. Call it once for each step.
func (e *Ending) Over() bool {
	if e.progress.mayEnd.Load() {
		e.stepsLeft--
	}
	return e.stepsLeft < 0
}
