package announce

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/takeover/halfopen"
	"sttcp/takeover/handshake"
)

// A liveness probe is a SYN to a service's port that the serving gateway's data plane answers itself. These numbers mark the probe and
// its answer, so all gateways must agree on them. No network has these segment sizes, and they exceed the 536 bytes below which
// firewalls often drop a SYN.
const (
	LivenessMSS       = 541  // in the SYN
	LivenessWindow    = 2048 // the SYN's window is at most this large
	LivenessAnswerMSS = 539  // in the SYN-ACK
)

// IsServed sends a liveness probe to a service's port, and reports whether a data plane answers in time. A refusal or an
// unmarked SYN-ACK does not count, because a firewall or a SYN proxy would send that for a dead gateway too.
func IsServed(ctx context.Context, service netip.AddrPort, timeout time.Duration) bool {
	c, err := handshake.Dial(ctx, halfopen.Dialer(net.Dialer{Timeout: timeout, Control: markAsLivenessProbe}), service)
	if err != nil {
		return false
	}
	defer c.Close()
	raw, err := c.SyscallConn()
	if err != nil {
		return false
	}
	var mss int // stays 0 after an error
	_ = raw.Control(func(fd uintptr) { mss, _ = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG) })
	return mss == LivenessAnswerMSS
}

func markAsLivenessProbe(_, _ string, c syscall.RawConn) (err error) {
	controlErr := c.Control(func(fd uintptr) {
		err = errors.Join(
			unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG, LivenessMSS),
			unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_WINDOW_CLAMP, LivenessWindow))
	})
	return errors.Join(controlErr, err)
}
