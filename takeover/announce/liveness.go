package announce

import (
	"context"
	"errors"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/takeover/halfopen"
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
	mss, err := halfopen.Connect(ctx, service, timeout, markAsLivenessProbe)
	return err == nil && mss == LivenessAnswerMSS
}

func markAsLivenessProbe(fd int) error {
	return errors.Join(
		unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_MAXSEG, LivenessMSS),
		unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_WINDOW_CLAMP, LivenessWindow))
}
