// Package health finds out whether servers work. A service's Monitor runs the checks, keeps a connection open to each
// stateful server, and notices servers that hang. PortChecks answers the plane when a server has closed a connection.
//
// A check is a TCP handshake. If configured, it also verifies the server by a TLS handshake, sends a request, and
// expects an answer.
//
// Regular checks run at an interval. A server is up after Rise successful checks in a row, and down after Fall
// failed ones. CheckNow requests an additional check at once. It does not count towards Rise and Fall, because
// these stand for a duration.
//
// A check can also fail because this process got no CPU time, or because the host lacks resources. Such a result is
// not reported, and the check is repeated.
package health

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Config describes how servers are checked.
type Config struct {
	Interval, Timeout time.Duration  // time between the beginnings of two checks; time limit for a whole check
	Rise, Fall        int            // number of consecutive successful or failed checks after which a server is up or down
	Send              string         // text to send after connecting; "": nothing
	Expect            *regexp.Regexp // must match within the first 16 KiB of the answer; nil: the answer is not read
	Header            string         // PROXY header, which precedes all else
	TLS               *tls.Config    // nil: plaintext
	Dialer            net.Dialer     // opens the connections; its Control can set the source address
}

// ConnectsOnly reports whether a check is only a TCP handshake.
func (c Config) ConnectsOnly() bool { return c.Send == "" && c.Expect == nil && c.TLS == nil }

// Result is the result of one check.
type Result struct {
	Server   int
	Began    time.Time
	Err      error  // nil if the check was successful
	Captured string // text that the groups of Config.Expect have matched
	Answered bool   // the check was successful, and the server's program has answered
	Decided  bool   // the server is up (Err is nil) or down (Err is not nil) after this check; false: Rise or Fall is not reached
}

// Checker checks the servers of one service.
type Checker struct {
	cfg       Config
	check     func(ctx context.Context, server int) (captured string, err error)
	report    func(Result)
	requested []chan struct{} // for each server: signals that CheckNow was called
	ctx       context.Context
	cancel    context.CancelFunc
	running   sync.WaitGroup
}

// New returns a checker for the servers at addrs. Results identify a server by its index in addrs. report is
// called with each result, by one goroutine for each server. It must not call Close.
func New(cfg Config, addrs []netip.AddrPort, report func(Result)) *Checker {
	c := &Checker{cfg: cfg, report: report}
	c.check = func(ctx context.Context, server int) (string, error) { return check(ctx, cfg, addrs[server]) }
	c.ctx, c.cancel = context.WithCancel(context.Background())
	for range addrs {
		c.requested = append(c.requested, make(chan struct{}, 1))
	}
	return c
}

// Run starts the checks and returns. Each server is checked at once, and then at the interval. The caller must call Close.
func (c *Checker) Run() {
	for server := range c.requested {
		c.running.Go(func() { c.run(server) })
	}
}

// Close stops all checks and waits until they have ended.
func (c *Checker) Close() {
	c.cancel()
	c.running.Wait()
}

// CheckNow requests an additional check of a server. Several requests can result in one check, which begins
// after the last of them.
func (c *Checker) CheckNow(server int) {
	select {
	case c.requested[server] <- struct{}{}:
	default:
	}
}

const (
	maxExcused = 3                     // maximum number of consecutive failures that are ignored because this process was too slow
	slack      = 50 * time.Millisecond // a failed check that took longer than Config.Timeout by more than this was too slow
	spacing    = 25 * time.Millisecond // minimum interval between two checks
)

func (c *Checker) run(server int) {
	count := counter{Config: c.cfg}
	excused := 0
	var earliest time.Time // for the next check
	for next := time.Now(); ; {
		regular := true
		select {
		case <-c.ctx.Done():
			return
		case <-time.After(time.Until(next)):
		case <-c.requested[server]:
			regular = false
		}
		time.Sleep(time.Until(earliest))
		if !regular && len(c.requested[server]) > 0 {
			<-c.requested[server] // this check also serves a request that has come meanwhile
		}
		r := Result{Server: server, Began: time.Now()}
		earliest = r.Began.Add(spacing)
		r.Captured, r.Err = c.check(c.ctx, server)
		r.Answered = r.Err == nil && c.cfg.Expect != nil
		if c.ctx.Err() != nil {
			return
		}
		if regular {
			next = r.Began.Add(c.cfg.Interval)
		}
		late := time.Since(r.Began) > c.cfg.Timeout+slack && excused < maxExcused
		if r.Err != nil && (late || isOwnFault(r.Err)) {
			excused++
			c.CheckNow(server)
		} else {
			excused = 0
			r.Decided = count.add(r.Err == nil, regular)
			c.report(r)
		}
	}
}

// isOwnFault reports whether a check failed because this host lacks resources or a permission.
func isOwnFault(err error) bool {
	return slices.ContainsFunc([]unix.Errno{
		unix.EMFILE, unix.ENFILE, unix.ENOMEM, unix.ENOBUFS, unix.EADDRNOTAVAIL, unix.EADDRINUSE, unix.EPERM, unix.EACCES,
	}, func(e unix.Errno) bool { return errors.Is(err, e) })
}

// counter counts consecutive checks with the same result.
type counter struct {
	Config
	good, bad int
	state     int // 1: up, -1: down, 0: undecided
}

// add counts a check. It returns true if the server's state (up or down) agrees with the result. A check that
// CheckNow has requested does not count towards Rise or Fall, but interrupts the other count.
func (c *counter) add(ok, regular bool) bool {
	n := 0
	if regular {
		n = 1
	}
	if ok {
		c.good, c.bad = c.good+n, 0
	} else {
		c.good, c.bad = 0, c.bad+n
	}
	switch {
	case c.good >= c.Rise:
		c.state = 1
	case c.bad >= c.Fall:
		c.state = -1
	}
	return c.state == 1 && ok || c.state == -1 && !ok
}
