package handshake

import (
	"context"
	"errors"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab/labtest"
)

// TestLateLookSeesReply lets the timeout pass before Dial looks at its socket, as on a starved host. Only silence may time out.
func TestLateLookSeesReply(t *testing.T) {
	h := labtest.EmptyHost(t)
	labtest.Must(t, h.IP("link set lo up"))
	labtest.Must(t, h.Do(func() error {
		for _, address := range []string{"127.0.0.1:0", "[::1]:0"} {
			l, err := net.Listen("tcp", address)
			if err != nil {
				return err
			}
			at := l.Addr().(*net.TCPAddr).AddrPort()
			ended, cancel := context.WithCancel(t.Context())
			cancel()
			if conn, err := Dial(ended, net.Dialer{}, at); err != nil || conn.Close() != nil {
				t.Errorf("%v accepts, but the result is %v", at, err)
			}
			deaf := net.Dialer{Timeout: time.Millisecond, Control: dropReplies}
			if _, err := Dial(t.Context(), deaf, at); !errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("%v is silent, but the result is %v", at, err)
			}
			_ = l.Close()
			if _, err := Dial(ended, net.Dialer{}, at); !errors.Is(err, unix.ECONNREFUSED) {
				t.Errorf("%v refuses, but the result is %v", at, err)
			}
		}
		return nil
	}))
}

func dropReplies(_, _ string, raw syscall.RawConn) (err error) {
	filter := &unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
	controlErr := raw.Control(func(fd uintptr) {
		err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, filter)
	})
	return errors.Join(controlErr, err)
}
