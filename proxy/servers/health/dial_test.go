package health

import (
	"errors"
	"net"
	"net/netip"
	"sync/atomic"
	"syscall"
	"testing"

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

// The first attempt stays valid after the second has begun, so the whole timeout is available for a round trip. The reply arrives when
// the kernel repeats the first SYN, after 3 s.
func TestDistantServerPassesCheck(t *testing.T) {
	t.Parallel()
	labtest.NeedRoot(t)
	addr, _ := serve(t, "127.0.0.1:0", nil)
	var first syscall.RawConn
	d := net.Dialer{Timeout: 3600 * ms, Control: func(_, _ string, raw syscall.RawConn) error {
		if first == nil {
			first = raw
			return dropAll(raw)
		}
		admitAll := func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0) }
		return errors.Join(first.Control(admitAll), dropAll(raw))
	}}
	conn, _, err := dialTwice(t.Context(), d, addr)
	labtest.Must(t, err)
	conn.Close()
}
