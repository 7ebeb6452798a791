package announce

import (
	"net"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab/labtest"
)

// TestIsServed checks that only a marked SYN-ACK counts, and neither that of a SYN proxy nor the refusal of a firewall.
func TestIsServed(t *testing.T) {
	h := labtest.EmptyHost(t)
	_, err := h.Run(t.Context(), "sh", "-ec", "ip link set lo up; sysctl -qw net.ipv4.tcp_timestamps=0")
	labtest.Must(t, err)
	labtest.Must(t, h.Do(func() error {
		for mss, want := range map[int]bool{LivenessAnswerMSS: true, LivenessMSS: false, 536: false, 1460: false} {
			config := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
				return c.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG, mss) })
			}}
			config.SetMultipathTCP(false)
			l, err := config.Listen(t.Context(), "tcp", "127.0.0.1:0")
			if err != nil {
				return err
			}
			at := l.Addr().(*net.TCPAddr).AddrPort()
			if got := IsServed(t.Context(), at, time.Minute); got != want {
				t.Errorf("an answer with MSS %d counts: %t", mss, got)
			}
			if _ = l.Close(); IsServed(t.Context(), at, time.Minute) {
				t.Error("a refusal counts")
			}
		}
		return nil
	}))
}
