package health

import (
	"errors"
	"net"
	"net/netip"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab/labtest"
)

// silentPort returns a port that drops each SYN.
func silentPort(t *testing.T) netip.AddrPort {
	labtest.NeedRoot(t) // recent kernels require it for a filter on a TCP socket
	var config net.ListenConfig
	config.SetMultipathTCP(false) // MPTCP has no socket filters
	l, err := config.Listen(t.Context(), "tcp", "127.0.0.1:0")
	labtest.Must(t, err)
	t.Cleanup(func() { l.Close() })
	raw, err := l.(*net.TCPListener).SyscallConn()
	labtest.Must(t, err)
	labtest.Must(t, dropAll(raw))
	return l.Addr().(*net.TCPAddr).AddrPort()
}

// dropAll makes a socket drop each packet that arrives.
func dropAll(raw syscall.RawConn) (err error) {
	filter := &unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET}}
	controlErr := raw.Control(func(fd uintptr) {
		err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, filter)
	})
	return errors.Join(controlErr, err)
}

func TestKernelConfirmsSilence(t *testing.T) {
	const timeout = 50 * ms
	silent := silentPort(t)
	closed, stop := serve(t, "127.0.0.1:0", nil)
	stop()
	stallBeforeSYN := func(string, string, syscall.RawConn) error { time.Sleep(2 * timeout); return nil }
	for name, tc := range map[string]struct {
		dialer net.Dialer
		to     netip.AddrPort
		want   bool
	}{
		"a silent server":                  {net.Dialer{Timeout: timeout}, silent, true},
		"a refusal":                        {net.Dialer{Timeout: patient}, closed, false},
		"the daemon stalls before the SYN": {net.Dialer{Timeout: timeout, Control: stallBeforeSYN}, silent, false},
	} {
		if _, err := dial(t.Context(), tc.dialer, tc.to); !isOfConnect(err) || isSYNUnanswered(err) != tc.want {
			t.Errorf("%s: %#v", name, err)
		}
	}
}

// A daemon that stalls after the SYN finds that the kernel has completed the handshake meanwhile.
func TestCompletedHandshakeIsNoSilence(t *testing.T) {
	addr, _ := serve(t, "127.0.0.1:0", nil)
	socket := socketCopy{fd: -1}
	defer socket.close()
	d := net.Dialer{Control: func(_, _ string, raw syscall.RawConn) error { return raw.Control(socket.open) }}
	conn, err := d.Dial("tcp", addr.String())
	labtest.Must(t, err)
	conn.Close()
	if socket.awaitsSYNACK() {
		t.Error("an answered SYN counts as unanswered")
	}
}

// A check passes if only its first SYN is lost. The timeout is below the second after which the kernel would repeat that SYN.
func TestSecondSYN(t *testing.T) {
	labtest.NeedRoot(t)
	addr, _ := serve(t, "127.0.0.1:0", nil)
	for name, tc := range map[string]struct {
		failures, lost int // checks that have failed before; attempts that get no reply
		attempts       int
		passes         bool
	}{
		"nothing is lost":       {0, 0, 1, true},
		"the first SYN is lost": {1, 1, 2, true},
		"both SYNs are lost":    {1, 2, 2, false},
		"the server is down":    {2, 1, 1, false},
	} {
		var attempts atomic.Int64
		cfg := Config{Timeout: 900 * ms, Fall: 2}
		cfg.Dialer.Control = func(_, _ string, raw syscall.RawConn) error {
			if int(attempts.Add(1)) > tc.lost {
				return nil
			}
			return dropAll(raw)
		}
		c := New(cfg, []netip.AddrPort{addr}, nil)
		for range tc.failures {
			c.targets[0].count(Result{Err: errInterrupted, IsRegular: true})
		}
		_, err := c.check(t.Context(), 0)
		if got := int(attempts.Load()); (err == nil) != tc.passes || got != tc.attempts {
			t.Errorf("%s: %d attempts, and the error %v", name, got, err)
		}
		c.Close()
	}
}

// The first attempt stays valid after the second has begun, so the whole timeout is available for a round trip.
func TestDistantServerPassesCheck(t *testing.T) {
	labtest.NeedRoot(t)
	addr, _ := serve(t, "127.0.0.1:0", nil)
	var attempts atomic.Int64
	hasRetried := make(chan struct{})
	d := net.Dialer{Timeout: 3 * time.Second, Control: func(_, _ string, raw syscall.RawConn) error {
		if attempts.Add(1) == 1 {
			<-hasRetried
			return nil
		}
		defer close(hasRetried)
		return dropAll(raw)
	}}
	conn, err := dialTwice(t.Context(), d, addr)
	labtest.Must(t, err)
	conn.Close()
}
