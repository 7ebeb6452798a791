package halfopen

import (
	"context"
	"errors"
	"net"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab/labtest"
)

// TestLateLookSeesReply lets the timeout pass before Connect looks at its socket, as on a starved host. Only silence may time out.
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
			if _, err := Connect(ended, at, 0, nil); err != nil {
				t.Errorf("%v accepts, but the result is %v", at, err)
			}
			if _, err := Connect(t.Context(), at, time.Millisecond, dropReplies); !errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("%v is silent, but the result is %v", at, err)
			}
			_ = l.Close()
			if _, err := Connect(ended, at, 0, nil); !errors.Is(err, unix.ECONNREFUSED) {
				t.Errorf("%v refuses, but the result is %v", at, err)
			}
		}
		return nil
	}))
}

func dropReplies(fd int) error {
	drop := unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}
	return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: 1, Filter: &drop})
}
