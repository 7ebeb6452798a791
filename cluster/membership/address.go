package membership

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/cluster/link"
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

// findAddress returns the address in cluster.gossip. If that is unspecified, it returns this host's source address towards the first
// seed to which it has a route. But if a seed of that IP version is this host itself, it prefers that address: the operator has
// chosen it, whereas the kernel may choose one that expires.
func findAddress(cfg *configs.Config, seeds []string) (netip.Addr, error) {
	if own := cfg.Cluster.Gossip.Addr(); !own.IsUnspecified() {
		conn, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(own, 0)))
		if err == nil {
			err = conn.Close()
		}
		return own, err
	}
	var first netip.Addr
	var errs []error
	for _, seed := range seeds {
		from, to, err := routeTo(seed)
		errs = append(errs, err)
		if err != nil || from.IsLoopback() {
			continue
		}
		if !first.IsValid() {
			first = from
		}
		if to.Is4() == first.Is4() && isOfHost(to) && !slices.Contains(cfg.VirtualAddresses(), to) {
			return to, nil
		}
	}
	if first.IsValid() {
		return first, nil
	}
	return netip.IPv4Unspecified(), errors.Join(errs...) // without an error, all nodes are on this host
}

// isOfHost reports whether an interface of this host has an address. A successful bind would not prove that, because many hosts
// permit binding to any address.
func isOfHost(address netip.Addr) bool {
	all, _ := net.InterfaceAddrs() // after an error, the kernel's choice stands
	return slices.ContainsFunc(all, func(a net.Addr) bool {
		prefix, _ := netip.ParsePrefix(a.String())
		return prefix.Addr() == address
	})
}

// routeTo returns the addresses that a datagram to IP:PORT would have. It sends nothing.
func routeTo(address string) (from, to netip.Addr, err error) {
	dialer := net.Dialer{Control: link.AvoidTemporarySource}
	conn, err := dialer.Dial("udp", address)
	if err != nil {
		return from, to, err
	}
	ipOf := func(a net.Addr) netip.Addr { return a.(*net.UDPAddr).AddrPort().Addr().Unmap() }
	return ipOf(conn.LocalAddr()), ipOf(conn.RemoteAddr()), conn.Close()
}
