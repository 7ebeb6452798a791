package health

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/e2e/harness/fakeclock"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/servers"
	"sttcp/proxy/types/catalog"
	"sttcp/takeover/clock"
	"sttcp/takeover/listen"
)

// program is a server that closes each connection at a time that follows from its start. Its restart keeps the listener, as with socket
// activation, so that no connection is ever refused.
type program struct {
	addr     netip.AddrPort
	accepted chan struct{}
	mu       sync.Mutex
	conns    []net.Conn
	ofChild  []net.Conn // see restartBehindChild
}

func newProgram(t *testing.T, closeAt func(openedAt time.Time) time.Time) *program {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &program{addr: l.Addr().(*net.TCPAddr).AddrPort(), accepted: make(chan struct{}, 100)}
	t.Cleanup(func() { l.Close(); p.restart() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			p.mu.Lock()
			p.conns = append(p.conns, c)
			p.mu.Unlock()
			p.accepted <- struct{}{}
			c.SetDeadline(closeAt(time.Now()))
			go p.serve(c)
		}
	}()
	return p
}

func (p *program) serve(c net.Conn) {
	io.Copy(io.Discard, c)
	p.mu.Lock()
	defer p.mu.Unlock()
	if !slices.Contains(p.ofChild, c) {
		c.Close()
	}
}

// close closes one of the accepted connections.
func (p *program) close(index int) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.conns[index].Close()
}

// restartBehindChild restarts the program, while a child process keeps its connections open until exit is called.
func (p *program) restartBehindChild() (exit func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ofChild = slices.Clone(p.conns)
	return func() {
		for _, c := range p.ofChild {
			c.Close()
		}
	}
}

func afterTimeout(openedAt time.Time) time.Time { return openedAt.Add(3 * time.Second) }

// inSweeps imitates Redis, whose clock has whole seconds and is up to 100 ms late.
func inSweeps(openedAt time.Time) time.Time {
	return openedAt.Add(-100 * time.Millisecond).Truncate(time.Second).Add(3*time.Second + 100*time.Millisecond)
}

func (p *program) restart() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns {
		c.Close()
	}
}

// watchProgram runs the watch until the test ends, and returns a channel with the breaks of its chain.
func watchProgram(t *testing.T, p *program) (*Monitor, <-chan servers.RestartWatchBroken) {
	breaks := make(chan servers.RestartWatchBroken, 100)
	cfg := configs.Service{Stateful: true, Ports: []configs.PortRange{{First: p.addr.Port(), Last: p.addr.Port()}}}
	cfg.Health.Watch = true
	m := NewMonitor(&catalog.Service{Config: &cfg, Servers: []catalog.Server{{Address: p.addr.Addr()}}}, MonitorFuncs{
		Source: func(netip.Addr) netip.Addr { return netip.Addr{} },
		Report: func(e servers.Event) {
			if broken, isBreak := e.(servers.RestartWatchBroken); isBreak {
				breaks <- broken
			}
		},
	})
	var watch sync.WaitGroup
	watch.Go(func() { m.Watch(0).run(t.Context()) })
	t.Cleanup(watch.Wait)
	return m, breaks
}

// awaitConnections waits until the program has accepted n more connections, while the chain stays whole.
func (p *program) awaitConnections(t *testing.T, n int, breaks <-chan servers.RestartWatchBroken) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	for range n {
		select {
		case <-p.accepted:
		case <-breaks:
			t.Fatal("the chain has broken without a restart")
		case <-ctx.Done():
			t.Fatal("the watch has not connected")
		}
	}
}

func TestChainOutlastsIdleTimeouts(t *testing.T) {
	t.Parallel()
	for name, closeAt := range map[string]func(time.Time) time.Time{"after a timeout": afterTimeout, "in sweeps": inSweeps} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newProgram(t, closeAt)
			m, breaks := watchProgram(t, p)
			p.awaitConnections(t, 2, breaks)
			secondAt := time.Now()
			p.awaitConnections(t, 3, breaks)
			if _, isOpen := m.Watch(0).LastSeen(secondAt); !isOpen {
				t.Error("the chain is no proof for the time of its first connections")
			}
		})
	}
}

func TestQuickRestartBreaksChain(t *testing.T) {
	t.Parallel()
	for _, connections := range []int{2, 3, 4} {
		p := newProgram(t, afterTimeout)
		m, breaks := watchProgram(t, p)
		p.awaitConnections(t, connections, breaks)
		restartedAt := time.Now()
		p.restart()
		select {
		case <-breaks:
		case <-time.After(30 * time.Second):
			t.Fatalf("a restart after %d connections goes unnoticed", connections)
		}
		p.awaitConnections(t, 1, breaks)
		if _, isOpen := m.Watch(0).LastSeen(restartedAt); isOpen {
			t.Errorf("after %d connections, the chain to the new process is a proof for the former process", connections)
		}
	}
}

// A child process can keep the connections of a dead program open. So their end says nothing about when the program last ran.
func TestBreakDatesBackToLastConnection(t *testing.T) {
	t.Parallel()
	p := newProgram(t, func(time.Time) time.Time { return time.Time{} })
	m, breaks := watchProgram(t, p)
	p.awaitConnections(t, 3, breaks)
	diedAt := time.Now()
	labtest.WaitFor(t, func() bool {
		lastSeenAt, _ := m.Watch(0).LastSeen(diedAt)
		return lastSeenAt.After(diedAt.Add(keepAliveEvery / 2))
	})
	p.restart()
	if broken := <-breaks; broken.LastSeenAt.After(diedAt) {
		t.Errorf("the program counts as having run for %s after its last connection", broken.LastSeenAt.Sub(diedAt))
	}
}

// The gap between the connections must grow to half of their lifetime, or a short stall of the server would close both at once.
func TestGapFollowsLifetime(t *testing.T) {
	t.Parallel()
	const lifetime = 6 * time.Second
	p := newProgram(t, func(openedAt time.Time) time.Time { return openedAt.Add(lifetime) })
	_, breaks := watchProgram(t, p)
	p.awaitConnections(t, 6, breaks) // the fourth and the fifth connection follow the first two timeouts
	sixthAt := time.Now()
	p.awaitConnections(t, 1, breaks)
	if gap := time.Since(sixthAt); gap < lifetime/3 {
		t.Errorf("the gap is %s", gap)
	}
}

// TestChainDoesNotContinueAtNextProcess lets a renewal fall due while only a child process has the connections.
func TestChainDoesNotContinueAtNextProcess(t *testing.T) {
	t.Parallel()
	p := newProgram(t, afterTimeout)
	m, breaks := watchProgram(t, p)
	p.awaitConnections(t, 2, breaks)
	exit := p.restartBehindChild()
	restartedAt := time.Now()
	labtest.WaitFor(t, func() bool {
		lastSeenAt, _ := m.Watch(0).LastSeen(restartedAt)
		return lastSeenAt.After(restartedAt.Add(quietGap + 2*overlap))
	})
	exit()
	select {
	case <-breaks:
	case <-time.After(30 * time.Second):
		t.Fatal("the restart goes unnoticed")
	}
}

func TestChallengeExposesChildProcess(t *testing.T) {
	t.Parallel()
	p := newProgram(t, func(time.Time) time.Time { return time.Time{} })
	m, breaks := watchProgram(t, p)
	labtest.WaitFor(t, func() bool { return m.Watch(0).IsOpen() && m.Watch(0).chain().wasRenewed() })
	p.awaitConnections(t, 3, breaks)
	p.restartBehindChild()
	m.Watch(0).Challenge()
	labtest.WaitFor(t, func() bool { return !m.Watch(0).IsOpen() })
}

// leaveChain opens two connections to a program, and keeps them for the next daemon. The older connection has the higher address.
// Meanwhile the wall clock steps by some years.
func leaveChain(t *testing.T, p *program, years int) (conns []*net.TCPConn) {
	label := fmt.Sprintf("%s/%s", p.addr, fakeclock.StepWallClock([]byte(clock.Format(time.Now())), years))
	for _, from := range []string{"127.0.0.3", "127.0.0.2"} {
		conn, err := net.DialTCP("tcp", &net.TCPAddr{IP: net.ParseIP(from)}, net.TCPAddrFromAddrPort(p.addr))
		labtest.Must(t, err)
		t.Cleanup(func() { listen.CloseConnection(conn) })
		listen.PassOnConnection(label, conn)
		conns = append(conns, conn)
		p.awaitConnections(t, 1, nil)
		labtest.WaitFor(t, func() bool { return ageOf(conn) > firstGap/10 })
	}
	labtest.WaitFor(t, func() bool { return ageOf(conns[1]) > quietGap })
	listen.Keep()
	t.Cleanup(listen.Release)
	return conns
}

// One connection ends during a reload, and a renewal is due when the next daemon starts. That daemon must replace the ended
// connection, and keep the other connection.
func TestChainOutlastsEndDuringReload(t *testing.T) {
	for _, c := range []struct {
		name      string
		index     int
		isTimeout bool
	}{{"the older times out", 0, true}, {"the newer was asked to close", 1, false}, {"the seemingly older was asked to close", 0, false}} {
		t.Run(c.name, func(t *testing.T) {
			p := newProgram(t, func(time.Time) time.Time { return time.Time{} })
			conns := leaveChain(t, p, 0)
			ended, kept := conns[c.index], conns[1-c.index]
			if c.isTimeout {
				labtest.Must(t, p.close(c.index))
			} else {
				labtest.Must(t, ended.CloseWrite())
			}
			labtest.WaitFor(t, func() bool { return !isOpenAtServer(ended) })
			if got := wasAskedToClose(ended); got == c.isTimeout {
				t.Errorf("wasAskedToClose is %t", got)
			}
			_, breaks := watchProgram(t, p)
			p.awaitConnections(t, 1, breaks)
			if !isOpenAtServer(kept) {
				t.Error("the watch has closed its last connection")
			}
		})
	}
}

func TestStepOfClockKeepsAgeOfChain(t *testing.T) {
	for _, years := range fakeclock.Steps {
		t.Run(fmt.Sprint(years), func(t *testing.T) {
			p := newProgram(t, func(time.Time) time.Time { return time.Time{} })
			before := time.Now()
			leaveChain(t, p, years)
			after := time.Now()
			m, _ := watchProgram(t, p)
			if _, isProof := m.Watch(0).LastSeen(before); isProof {
				t.Error("the chain is a proof for the time before its beginning")
			}
			if _, isProof := m.Watch(0).LastSeen(after); !isProof {
				t.Error("the chain is no proof for the time of the reload")
			}
		})
	}
}

// A chain that seems never to have been renewed ignores Challenge.
func TestGapOfOldConnections(t *testing.T) {
	const day = 24 * time.Hour
	inKernel := func(age time.Duration) uint32 { return uint32(age.Milliseconds()) }
	for _, c := range []struct {
		older, newer time.Duration
		wasRenewed   bool
	}{
		{time.Minute, time.Second, true},
		{60 * day, 30 * day, true},
		{500 * day, 40 * day, true},
		{time.Second, time.Second + time.Millisecond, false}, // the kernel's clock has ticked between the two readings
		{1 << 32 * time.Millisecond, (1<<32 - 1) * time.Millisecond, false},
	} {
		if gap := gapBetween(inKernel(c.older), inKernel(c.newer)); gap > firstGap/2 != c.wasRenewed {
			t.Errorf("the gap between %v and %v is %v", c.older, c.newer, gap)
		}
	}
}

func TestWatchShowsGreeting(t *testing.T) {
	t.Parallel()
	p := newProgram(t, func(openedAt time.Time) time.Time { return openedAt.Add(time.Hour) })
	for _, isWatched := range []bool{false, true} {
		cfg := configs.Service{Stateful: true, Health: configs.Health{Watch: isWatched}}
		if _, isKnown := NewMonitor(&catalog.Service{Config: &cfg}, MonitorFuncs{}).LongestGreeting(); isKnown == isWatched {
			t.Errorf("with health.watch: %v and no connection, the greeting is known: %v", isWatched, isKnown)
		}
	}
	m, _ := watchProgram(t, p)
	await := func(want int) {
		t.Helper()
		for began := time.Now(); ; time.Sleep(10 * time.Millisecond) {
			if length, isKnown := m.LongestGreeting(); isKnown && length == want {
				return
			} else if time.Since(began) > 30*time.Second {
				t.Fatalf("the greeting has up to %d bytes, want %d; it is known: %v", length, want, isKnown)
			}
		}
	}
	await(0)
	p.mu.Lock()
	_, err := io.WriteString(p.conns[0], ">")
	p.mu.Unlock()
	labtest.Must(t, err)
	await(1)
}
