package health

import (
	"context"
	"errors"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"
)

// ReturnPath indicates whether a server's packets to an address arrive at this host.
type ReturnPath uint8

const (
	Unknown ReturnPath = iota // the server does not reply to the host's own address either
	Late                      // it replies to the host's own address, so the route to the other address leads elsewhere
	Arrived
)

// maxArrivalTimeout limits the wait for a reply in CheckArrival, because clients wait for the result.
const maxArrivalTimeout = time.Second

// CheckArrival tests whether a server's packets to an address of this host arrive here. The server's program does not see the
// connections. It takes at most three times health.timeout, or three seconds.
func (m *Monitor) CheckArrival(ctx context.Context, server int, at netip.Addr) ReturnPath {
	to := m.service.Latest().ServerAddr(server)
	own, moved := Path{To: to}, Path{From: at, To: to}
	replies := func(path Path) bool {
		err := Port(ctx, path, min(m.service.Config.Health.ConnectTimeout, maxArrivalTimeout))
		return err == nil || errors.Is(err, unix.ECONNREFUSED)
	}
	switch {
	case replies(moved):
		return Arrived
	case !replies(own):
		return Unknown
	case replies(moved): // the first packet may have been lost, or the server has just returned
		return Arrived
	}
	return Late
}
