package membership

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/configs"
)

const (
	networkTimeout = 30 * time.Second       // limits how long the start of a node waits for the network
	networkPause   = 100 * time.Millisecond // pause between two attempts
)

// AwaitNetwork repeats try while it fails for lack of a route or an address, because a node may start before its
// network. It returns try's last error after 30 s, or ctx's error.
func AwaitNetwork(ctx context.Context, log *slog.Logger, try func() error) error {
	limit := time.After(networkTimeout)
	for logged := false; ; logged = true {
		err := try()
		if !errors.Is(err, unix.ENETUNREACH) && !errors.Is(err, unix.EADDRNOTAVAIL) {
			return err
		}
		if !logged {
			log.Warn("waiting for the network", "error", err, "limit", networkTimeout)
		}
		select {
		case <-time.After(networkPause):
		case <-ctx.Done():
			return fmt.Errorf("wait for the network: %w", ctx.Err())
		case <-limit:
			return err
		}
	}
}

// findAddress returns the address in cluster.gossip. If that is unspecified, it returns this host's
// source address towards the first node in cluster.join to which it has a route.
func findAddress(c *configs.Cluster) (netip.Addr, error) {
	if !c.Gossip.Addr().IsUnspecified() {
		conn, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(c.Gossip.Addr(), 0)))
		if err == nil {
			err = conn.Close()
		}
		return c.Gossip.Addr(), err
	}
	var errs []error
	for _, other := range c.Join {
		conn, err := net.Dial("udp", other) // looks up the route and sends nothing
		if err != nil {
			errs = append(errs, err)
			continue
		}
		own := conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
		_ = conn.Close()
		if !own.IsLoopback() {
			return own, nil
		}
	}
	if len(errs) > 0 {
		return netip.Addr{}, errors.Join(errs...)
	}
	return netip.IPv4Unspecified(), nil // memberlist chooses an address
}
