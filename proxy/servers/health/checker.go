// Package health implements server health checks. A service's Monitor runs the checks, keeps a connection open to each stateful
// server, and detects servers that hang. PortChecks tells the data plane whether a server that closed a connection is still
// listening.
//
// A check is a TCP handshake. If configured, it also verifies the server with a TLS handshake, sends a request, and expects a
// response.
//
// Regular checks run at an interval. A server is up after Rise successful checks in a row, and down after Fall failed ones.
// CheckNow requests an additional check at once. It does not count towards Rise and Fall, because those counts are meant to
// represent a period of time. If nothing is known about a server, its first check decides.
//
// A check's timeouts count only the server's time, so a daemon that is starved of CPU time blames no server (timeout.go). A check that
// fails because this host is out of resources is not reported, and is retried.
//
// In a cluster, the election prefers the gateway that reaches more servers. It compares only checks sent from each gateway's own
// address, so the active gateway checks twice: from the virtual IP and from its own address. Otherwise a server without a route
// to the virtual IP would always look healthier from the standby. For a stateful service, a single failed check from a gateway's
// own address counts, because the failover to the backup server waits until the standby cannot reach the server either.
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
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/proxy/types/conn"
)

// Config describes how servers are checked.
type Config struct {
	Interval, Timeout   time.Duration         // time between the starts of two checks; time limit for a whole check
	ConnectTimeout      time.Duration         // the part of Timeout that the TCP handshake may take; 0: all of it
	RequestInterval     time.Duration         // see configs.Health
	ContinuesHandshakes bool                  // keep running TCP checks while a request is pending, as with RequestInterval
	Rise, Fall          int                   // number of consecutive successful or failed checks after which a server is up or down
	Send                string                // text to send after connecting; "": nothing
	Expect              *regexp.Regexp        // must match within the first 16 KiB of the response; nil: any response will do
	HTTP                *configs.HTTPCheck    // replaces Send, and Expect applies to the body; nil for non-HTTP checks
	IsPaused            func() bool           // no check runs while it returns true; may be nil
	Header              configs.ProxyProtocol // version of the PROXY header, which is sent first
	TLS                 *tls.Config           // nil: plaintext
	Dialer              net.Dialer            // only its Control is used, which can set the source address

	repeatsSYN bool               // see dialTwice
	onConnect  func(*net.TCPConn) // called after the TCP handshake; may be nil
	// isSilentOnOldConns reports whether a server has stopped answering on connections that are already open; may be nil.
	isSilentOnOldConns func(server int) bool
	// getsOnlyHandshake reports whether a server has `check: false`; may be nil.
	getsOnlyHandshake func(server int) bool
}

// ConnectsOnly reports whether a check is only a TCP handshake.
func (c Config) ConnectsOnly() bool { return c.Send == "" && !c.needsResponse() && c.TLS == nil }

// isOfConnect reports whether a check failed during the TCP handshake.
func isOfConnect(err error) bool {
	failed, ok := errors.AsType[*net.OpError](err)
	return ok && failed.Op == "dial"
}

func (c Config) needsResponse() bool { return c.Expect != nil || c.HTTP != nil }

// Result is the result of one check.
type Result struct {
	Server    int
	Began     time.Time
	Err       error  // nil if the check was successful
	Captured  string // text captured by the groups of Config.Expect
	Answered  bool   // the check was successful, and the server's program answered
	IsRegular bool   // false if CheckNow requested the check
}

// Checker checks the servers of one service.
type Checker struct {
	cfg     Config
	check   func(ctx context.Context, server int) (captured string, err error)
	connect func(ctx context.Context, server int) error // only the TCP handshake of check
	report  func(Result)
	targets []*target // by server
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
}

// target is the Checker's state for one server.
type target struct {
	addr      atomic.Pointer[netip.AddrPort]
	options   atomic.Pointer[conn.TCPOptions] // see Monitor.TCPOptions
	requested chan struct{}                   // signals that CheckNow was called
	answers   atomic.Int64                    // consecutive regular requests that passed at addr, with no failed check in between
	failures  atomic.Int64                    // consecutive failed checks
	askedAt   time.Time                       // beginning of the last request; owned by the server's goroutine
	mss       mssCheck                        // owned by the server's goroutine
	Schedule                                  // owned by the server's goroutine while it runs
}

// check runs one check of the server and records its TCP options.
func (t *target) check(ctx context.Context, cfg Config) (captured string, err error) {
	var shown shownOptions
	cfg.onConnect = shown.read
	cfg.repeatsSYN = t.failures.Load() < int64(cfg.Fall) // a dead machine with many services would otherwise cost twice as much
	addr := *t.addr.Load()
	captured, err = check(ctx, cfg, addr)
	if shown.options.IsKnown() {
		mss := t.mss.linkMSS(ctx, addr, shown)
		t.options.Store(&conn.TCPOptions{MSS: mss, Flags: shown.options.Flags, AnnouncesLess: mss > shown.options.MSS})
	}
	return captured, err
}

// count records the result of a check in failures.
func (t *target) count(r Result) {
	if r.Err == nil {
		t.failures.Store(0)
	} else if r.IsRegular {
		t.failures.Add(1)
	}
}

// New returns a checker for the servers at addrs. Results identify a server by its index in addrs. report is called with each
// result, from one goroutine per server. It must not call Close.
func New(cfg Config, addrs []netip.AddrPort, report func(Result)) *Checker {
	c := &Checker{cfg: cfg, report: report}
	c.check = func(ctx context.Context, server int) (string, error) {
		return c.targets[server].check(ctx, cfg)
	}
	c.connect = func(ctx context.Context, server int) error {
		_, err := c.targets[server].check(ctx, Config{Timeout: cfg.ConnectTimeout, Fall: cfg.Fall, Dialer: cfg.Dialer})
		return err
	}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	for server, addr := range addrs {
		c.targets = append(c.targets, &target{requested: make(chan struct{}, 1)})
		c.setAddr(server, addr)
	}
	return c
}

// setAddr sets the address of a server for all checks that begin later.
func (c *Checker) setAddr(server int, addr netip.AddrPort) {
	c.targets[server].addr.Store(&addr)
	c.targets[server].options.Store(&conn.TCPOptions{})
	c.targets[server].answers.Store(0)
}

// Run starts the checks and returns. Each server is checked when it is due, and then at the interval. The caller must call Close.
func (c *Checker) Run(stagger Stagger) {
	now := time.Now()
	for server, t := range c.targets {
		if latest := now.Add(c.cfg.Interval); t.Due.After(latest) { // the previous daemon had a longer interval
			t.Due.Time = latest
		}
		times := timetable{t.Due.Add(-c.cfg.Interval), c.cfg.Interval}
		if t.Due.IsZero() {
			t.Due.Time, times = stagger.plan(now, server, c.cfg.Interval)
		}
		c.running.Go(func() { c.run(server, times) })
	}
}

// Close stops all checks and waits until they have ended.
func (c *Checker) Close() {
	c.cancel()
	c.running.Wait()
}

// CheckNow requests an additional check of a server. Several calls may be coalesced into one check, which starts after the
// last call.
func (c *Checker) CheckNow(server int) {
	select {
	case c.targets[server].requested <- struct{}{}:
	default:
	}
}

// spacing is the minimum interval between two checks.
const spacing = 25 * time.Millisecond

func (c *Checker) run(server int, times timetable) {
	retries := 0
	var earliest time.Time // for the next check
	t := c.targets[server]
	if t.Waited >= c.cfg.Timeout {
		t.Waited = 0
		c.report(Result{Server: server, Began: time.Now(), Err: errInterrupted, IsRegular: true})
	}
	for {
		regular := true
		select {
		case <-c.ctx.Done():
			return
		case <-time.After(time.Until(t.Due.Time)):
		case <-t.requested:
			regular = false
		}
		if c.cfg.IsPaused != nil && c.cfg.IsPaused() {
			t.Due.Time = times.after(time.Now())
			continue
		}
		time.Sleep(time.Until(earliest))
		if !regular && len(t.requested) > 0 {
			<-t.requested // this check also covers any request that arrived in the meantime
		}
		r := c.checkOnce(server, regular)
		earliest = r.Began.Add(spacing)
		if c.ctx.Err() != nil {
			interruption, _ := errors.AsType[interruptedError](r.Err)
			t.Waited += interruption.waited
			return
		}
		t.Waited = 0
		if isOwnFault(r.Err) || c.mayBeDropped(server, r.Err) {
			retries++
			if regular { // it is still due
				t.Due.Time = r.Began.Add(min(retryDelay(retries), c.cfg.Interval))
			} else {
				c.CheckNow(server)
			}
			continue
		}
		retries = 0
		t.count(r)
		if r.IsRegular {
			t.Due.Time = times.after(r.Began)
		}
		c.report(r)
	}
}

// retryDelay returns the time before the next attempt after a number of ignored failures. It grows, because thousands of checks that
// fail for lack of a resource would otherwise take all processors.
func retryDelay(retries int) time.Duration {
	const quickRetries, mostDoublings = 3, 10
	return spacing << min(max(retries-quickRetries, 0), mostDoublings)
}

// isOwnFault reports whether a check failed because this host ran out of resources or was denied permission.
func isOwnFault(err error) bool {
	return slices.ContainsFunc([]unix.Errno{
		unix.EMFILE, unix.ENFILE, unix.ENOMEM, unix.ENOBUFS, unix.EADDRNOTAVAIL, unix.EADDRINUSE, unix.EPERM, unix.EACCES,
	}, func(e unix.Errno) bool { return errors.Is(err, e) })
}

// mayBeDropped reports whether a check may have failed only because this host's conntrack table is full. Open connections continue then,
// so marking their servers down would stall or end them. A server that is silent on those connections too has really failed.
func (c *Checker) mayBeDropped(server int, err error) bool {
	return errors.Is(err, errConntrackFull) && (c.cfg.isSilentOnOldConns == nil || !c.cfg.isSilentOnOldConns(server))
}
