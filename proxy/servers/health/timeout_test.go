package health

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"regexp"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig/cert"
	"sttcp/proxy/protocol"
	"sttcp/proxy/servers"
	"sttcp/takeover/handshake"
)

// The servers of these tests reply within limit, even on a busy machine. The daemon stalls for longer.
const limit, stall = 500 * ms, 600 * ms

// lateConn calls step before and after each read and write.
type lateConn struct {
	net.Conn
	step func()
}

func (c lateConn) Read(p []byte) (int, error) {
	c.step()
	defer c.step()
	return c.Conn.Read(p)
}

func (c lateConn) Write(p []byte) (int, error) {
	c.step()
	defer c.step()
	return c.Conn.Write(p)
}

// checkInSteps checks a new server, and calls step wherever the daemon can lose its processor.
func checkInSteps(t *testing.T, cfg Config, handle func(net.Conn), step func()) error {
	addr, stop := serve(t, "127.0.0.1:0", handle)
	defer stop()
	a, err := handshake.Begin(net.Dialer{Control: func(string, string, syscall.RawConn) error { step(); return nil }}, addr)
	if err != nil {
		return err
	}
	step()
	conn, err := a.Finish(t.Context(), limit)
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = converse(lateConn{newTimedConn(t.Context(), conn, a.SentAt, limit), step}, cfg)
	return err
}

func echo(c net.Conn) { io.Copy(c, c) }

func respondOK(c net.Conn) {
	http.ReadRequest(bufio.NewReader(c))
	io.WriteString(c, "HTTP/1.0 200 OK\r\n\r\n")
	io.WriteString(c, "ping")
}

// TestLateDaemonPassesHealthyServers stalls each kind of check at each of its steps in turn.
func TestLateDaemonPassesHealthyServers(t *testing.T) {
	t.Parallel()
	trusted := cert.New("www")
	tls12 := trusted.Client()
	tls12.MaxVersion = tls.VersionTLS12
	ping, get := regexp.MustCompile("ping"), &configs.HTTPCheck{Method: "GET", Path: "/", Status: "200"}
	respondOverTLS := func(c net.Conn) { respondOK(tls.Server(c, trusted.Server())) }
	var checks sync.WaitGroup
	defer checks.Wait()
	for name, tc := range map[string]struct {
		cfg    Config
		handle func(net.Conn)
	}{
		"TCP":      {Config{}, nil},
		"greeting": {Config{Expect: ping}, func(c net.Conn) { io.WriteString(c, "ping") }},
		"request":  {Config{Send: "ping", Expect: ping}, echo},
		"header":   {Config{Header: configs.ProxyV2, Send: "ping", Expect: ping}, func(c net.Conn) { protocol.ReadHeader(c); echo(c) }},
		"HTTP":     {Config{HTTP: get, Expect: ping}, respondOK},
		"TLS 1.2":  {Config{TLS: tls12, HTTP: get, Expect: ping}, respondOverTLS},
		"TLS 1.3":  {Config{TLS: trusted.Client(), HTTP: get, Expect: ping}, respondOverTLS},
	} {
		steps := 0
		labtest.Must(t, checkInSteps(t, tc.cfg, tc.handle, func() { steps++ }))
		for late := range steps {
			time.Sleep(5 * ms) // the servers share this process, and must not delay each other
			checks.Go(func() {
				n := 0
				err := checkInSteps(t, tc.cfg, tc.handle, func() {
					if n++; n == late+1 {
						time.Sleep(stall)
					}
				})
				if err != nil {
					t.Errorf("%s, late at step %d: %v", name, late, err)
				}
			})
		}
	}
}

// TestSlowServersTimeOut checks that the daemon's lateness gives a server no second timeout, and no check without an end.
func TestSlowServersTimeOut(t *testing.T) {
	t.Parallel()
	trusted := cert.New("www")
	request := Config{Send: "ping", Expect: regexp.MustCompile("ping")}
	overTLS := request
	overTLS.TLS = trusted.Client()
	var checks sync.WaitGroup
	defer checks.Wait()
	for name, tc := range map[string]struct {
		cfg    Config
		handle func(net.Conn)
	}{
		"silent": {request, func(c net.Conn) { io.Copy(io.Discard, c) }},
		"trickles": {request, func(c net.Conn) {
			for err := error(nil); err == nil; time.Sleep(5 * ms) {
				_, err = io.WriteString(c, "x")
			}
		}},
		"each turn is in time, but not their sum": {overTLS, func(c net.Conn) {
			echo(tls.Server(slowWriter{c, limit * 3 / 4}, trusted.Server()))
		}},
	} {
		for _, lateness := range []time.Duration{0, 20 * ms} {
			checks.Go(func() {
				began := time.Now()
				err := checkInSteps(t, tc.cfg, tc.handle, func() { time.Sleep(lateness) })
				if took := time.Since(began); !errors.Is(err, os.ErrDeadlineExceeded) || took < limit || took > patient {
					t.Errorf("%s, %v late: after %v: %v", name, lateness, took, err)
				}
			})
		}
	}
}

type slowWriter struct {
	net.Conn
	delay time.Duration
}

func (w slowWriter) Write(p []byte) (int, error) {
	time.Sleep(w.delay)
	return w.Conn.Write(p)
}

// TestLateHandshake checks what a daemon finds when it looks at a handshake only after the deadline.
func TestLateHandshake(t *testing.T) {
	t.Parallel()
	resetting, _ := serve(t, "127.0.0.1:0", func(c net.Conn) { c.(*net.TCPConn).SetLinger(0) })
	silent := silentPort(t)
	closed, stop := serve(t, "127.0.0.1:0", nil)
	stop()
	for addr, want := range map[netip.AddrPort]error{resetting: nil, closed: syscall.ECONNREFUSED, silent: os.ErrDeadlineExceeded} {
		a, err := handshake.Begin(net.Dialer{}, addr)
		labtest.Must(t, err)
		time.Sleep(100 * ms)
		conn, err := a.Finish(t.Context(), ms)
		if !errors.Is(err, want) || isOfConnect(err) != (want != nil) {
			t.Errorf("got %v, want %v", err, want)
		}
		closeIfAny(conn)
	}
}

// A paused virtual machine loses the first reply, and sends the second SYN only after the whole timeout.
func TestLateSecondSYN(t *testing.T) {
	t.Parallel()
	labtest.NeedRoot(t)
	addr, _ := serve(t, "127.0.0.1:0", echo)
	var attempts atomic.Int64
	cfg := Config{Timeout: 900 * ms, Send: "ping", Expect: regexp.MustCompile("ping"), repeatsSYN: true}
	cfg.Dialer.Control = func(_, _ string, raw syscall.RawConn) error {
		if attempts.Add(1) == 1 {
			return dropAll(raw)
		}
		time.Sleep(stall)
		return nil
	}
	_, err := check(t.Context(), cfg, addr)
	labtest.Must(t, err)
}

// A reload passes on how long the server has kept a check waiting, without the daemon's own stall.
func TestInterruptionLeavesOutStall(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	const silence = 50 * ms
	addr, _ := serve(t, "127.0.0.1:0", func(c net.Conn) {
		c.Read(make([]byte, 1))
		time.AfterFunc(2*silence, cancel)
		io.Copy(io.Discard, c)
	})
	cfg := Config{Timeout: patient, Send: "x", Expect: regexp.MustCompile("x"), onConnect: func(*net.TCPConn) { time.Sleep(stall) }}
	_, err := check(ctx, cfg, addr)
	if interruption, _ := errors.AsType[interruptedError](err); interruption.waited < silence || interruption.waited >= stall {
		t.Errorf("waited %v: %v", interruption.waited, err)
	}
}

// The watch's timer can expire together with the program's close, which the watch has not read yet.
func TestUnreadCloseIsResponse(t *testing.T) {
	t.Parallel()
	for _, responds := range []bool{true, false} {
		p := newProgram(t, func(time.Time) time.Time { return time.Time{} })
		r := sentinelRenewal{RestartWatch: newFixture(configs.Service{Stateful: true}, 0, false).Watch(0)}
		r.monitorFuncs.Report = func(servers.Event) {}
		for _, pause := range []time.Duration{firstGap, 0} {
			conn, _, err := dial(t.Context(), net.Dialer{Timeout: patient}, p.addr)
			labtest.Must(t, err)
			defer conn.Close()
			r.current.conns = append(r.current.conns, conn)
			<-p.accepted
			time.Sleep(pause)
		}
		if !responds {
			defer p.restartBehindChild()()
		}
		r.askToClose()
		labtest.WaitFor(t, func() bool { return !responds || !isOpenAtServer(r.current.conns[1]) })
		r.advance(t.Context())
		if r.IsOpen() != responds {
			t.Errorf("the program responds: %v; the watch is open: %v", responds, r.IsOpen())
		}
	}
}
