package health

import (
	"net"
	"net/netip"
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
	dropAll := &unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET}}
	labtest.Must(t, raw.Control(func(fd uintptr) {
		err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, dropAll)
	}))
	labtest.Must(t, err)
	return l.Addr().(*net.TCPAddr).AddrPort()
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
