package health

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

const ms = time.Millisecond

var defaults = Config{Interval: 250 * ms, Timeout: 200 * ms, Rise: 2, Fall: 2}

// play runs a checker of one server for the time d, with a simulated clock and server. It returns the times at
// which checks began, and their results: + for success and - for failure, or p and f for a requested check.
func play(t *testing.T, d time.Duration, check func(ctx context.Context, n int) error, requests ...time.Duration) (begun []time.Duration, results string) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		c := New(defaults, make([]netip.AddrPort, 1), func(r Result) {
			mark := "+-"[btoi(r.Err != nil)]
			if !r.IsRegular {
				mark = "pf"[btoi(r.Err != nil)]
			}
			results += string(mark)
		})
		c.check = func(ctx context.Context, _ int) (string, error) {
			begun = append(begun, time.Since(start))
			ctx, cancel := context.WithTimeout(ctx, defaults.Timeout)
			defer cancel()
			return "", check(ctx, len(begun))
		}
		c.Run(Stagger{})
		for _, at := range requests {
			time.Sleep(time.Until(start.Add(at)))
			c.CheckNow(0)
		}
		time.Sleep(time.Until(start.Add(d)))
		c.Close()
	})
	return begun, results
}

func btoi(b bool) int {
	if b {
		return 1
	}
	return 0
}

func silent(ctx context.Context, _ int) error {
	<-ctx.Done()
	return ctx.Err()
}

func TestSchedule(t *testing.T) {
	passes := func(context.Context, int) error { return nil }
	for _, tc := range []struct {
		name     string
		check    func(context.Context, int) error
		requests []time.Duration
		begun    []time.Duration
		results  string
	}{
		{"by interval", passes, nil, []time.Duration{0, 250 * ms, 500 * ms}, "+++"},
		{"time-outs", silent, nil, []time.Duration{0, 250 * ms, 500 * ms}, "--"},
		{"requested, shared and spaced", passes, []time.Duration{100 * ms, 101 * ms, 102 * ms}, []time.Duration{0, 100 * ms, 125 * ms, 250 * ms, 500 * ms}, "+pp++"},
		{"requested during a check", silent, []time.Duration{50 * ms}, []time.Duration{0, 200 * ms, 400 * ms, 600 * ms}, "-f-"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			begun, results := play(t, 610*ms, tc.check, tc.requests...)
			if !slices.Equal(begun, tc.begun) || results != tc.results {
				t.Errorf("%v %s, want %v %s", begun, results, tc.begun, tc.results)
			}
		})
	}
}

// TestOwnFaults checks that a failure is not reported if this host lacks resources.
func TestOwnFaults(t *testing.T) {
	begun, results := play(t, 1200*ms, func(_ context.Context, n int) error {
		if n < 10 {
			return fmt.Errorf("connect: %w", unix.EMFILE)
		}
		return nil
	})
	if strings.ContainsAny(results, "-f") || !strings.Contains(results, "+") {
		t.Errorf("without descriptors: %s", results)
	}
	if begun[3] != 3*spacing || begun[9]-begun[8] != defaults.Interval {
		t.Errorf("the retries must begin quickly, and slow down to the interval: %v", begun)
	}
}

// A daemon that is always late must still report each failure. Otherwise a starved standby would appear to reach a server that the
// active gateway has lost.
func TestLateFailuresCount(t *testing.T) {
	_, results := play(t, 1900*ms, func(context.Context, int) error {
		time.Sleep(400 * ms)
		return &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}
	})
	if results != "----" {
		t.Errorf("got %s", results)
	}
}

func TestCounter(t *testing.T) {
	for _, tc := range []struct {
		from         upDownState
		rise, fall   int
		checks, want string // + and -: regular checks; p and f: requested checks that pass or fail
	}{
		{down, 1, 1, "+-+-", "UDUD"}, {up, 2, 2, "-+-+", ".U.U"}, {down, 2, 3, "++--+---+++", ".U..U..D.UU"},
		{down, 2, 2, "++f-+", ".U..U"}, {up, 2, 2, "--p-", ".D.D"}, {up, 2, 2, "ffff", "...."}, {down, 2, 2, "pppp", "...."},
		{guessedUp, 2, 2, "+-", "U."}, {guessedUp, 2, 2, "f++", "D.U"},
		{guessedDown, 2, 2, "-p", "DU"}, {guessedDown, 2, 2, "--++", "DD.U"},
	} {
		c := riseFallCounter{state: tc.from}
		got := ""
		for _, check := range tc.checks {
			ok := strings.ContainsRune("+p", check)
			if decided := c.add(Config{Rise: tc.rise, Fall: tc.fall}, ok, strings.ContainsRune("+-", check)); !decided {
				got += "."
			} else {
				got += string("DU"[btoi(ok)])
			}
		}
		if got != tc.want {
			t.Errorf("rise %d, fall %d: %s gives %s, want %s", tc.rise, tc.fall, tc.checks, got, tc.want)
		}
	}
}

// TestDownAndUp runs a checker with a real server that stops and starts again.
func TestDownAndUp(t *testing.T) {
	addr, stop := serve(t, "127.0.0.1:0", nil)
	results := make(chan Result, 1000)
	c := New(Config{Interval: 5 * ms, Timeout: patient, Rise: 2, Fall: 2}, []netip.AddrPort{addr}, func(r Result) { results <- r })
	c.Run(Stagger{})
	defer c.Close()
	await := func(up bool) {
		t.Helper()
		for limit := time.After(patient); ; {
			select {
			case r := <-results:
				if (r.Err == nil) == up {
					return
				}
			case <-limit:
				t.Fatalf("no result with up %v", up)
			}
		}
	}
	await(true)
	stop()
	await(false)
	serve(t, addr.String(), nil)
	await(true)
}

// TestChecksContinue replaces the checker every 300 ms, as frequent reloads do.
func TestChecksContinue(t *testing.T) {
	fails := func(context.Context) error { return unix.ECONNREFUSED }
	hangs := func(ctx context.Context) error {
		began := time.Now()
		<-ctx.Done()
		return noteInterruption(ctx, ctx.Err(), began)
	}
	for name, check := range map[string]func(context.Context) error{"fails": fails, "hangs": hangs} {
		synctest.Test(t, func(t *testing.T) {
			var schedule Schedule
			failures := 0
			for range 12 {
				c := New(Config{Interval: time.Second, Timeout: 850 * ms}, make([]netip.AddrPort, 1), func(r Result) {
					failures += btoi(r.Err != nil && r.IsRegular)
				})
				c.check = func(ctx context.Context, _ int) (string, error) { return "", check(ctx) }
				c.targets[0].Schedule = schedule
				c.Run(Stagger{})
				time.Sleep(300 * ms)
				c.Close()
				schedule = c.targets[0].Schedule
			}
			if failures < 3 || failures > 4 {
				t.Errorf("a server that %s has failed %d checks in 3.6 s, want one a second", name, failures)
			}
		})
	}
}

// TestStagger runs the checks of 2,000 servers, and stalls them once for longer than their interval.
func TestStagger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const count, interval, stallEnd = 2000, 10 * time.Second, 45 * time.Second
		start := time.Now()
		var mu sync.Mutex
		bySecond, last := map[time.Duration]int{}, make([]time.Duration, count)
		c := New(Config{Interval: interval, Timeout: time.Minute}, make([]netip.AddrPort, count), func(Result) {})
		c.check = func(_ context.Context, server int) (string, error) {
			now := time.Since(start)
			mu.Lock()
			bySecond[now/time.Second]++
			mu.Unlock()
			if now < 30*time.Second && now-last[server] > interval {
				t.Errorf("server %d was checked at %v, and then at %v", server, last[server], now)
			}
			if last[server] = now; now >= 30*time.Second && now < stallEnd {
				time.Sleep(stallEnd - now)
			}
			return "", nil
		}
		c.Run(Stagger{Total: count})
		time.Sleep(time.Minute)
		c.Close()
		for second, want := range map[time.Duration]int{0: 1000, 15: 200, 25: 200, 50: 200, 55: 200} {
			if bySecond[second] != want {
				t.Errorf("second %d has %d checks, want %d", second, bySecond[second], want)
			}
		}
	})
}
