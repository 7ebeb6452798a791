package doctor

import (
	"io"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/configs"
)

// foreignListeners finds programs whose clients would reach a service instead of the program.
func foreignListeners(h *checkInput) (out []finding) {
	all := listening()
	for v, s := range h.config().Services() {
		for _, at := range takenBy(v, s, all) {
			out = append(out, warn("if that is not intended, move the program to another address or port (ss -ltnp shows it)",
				"another program listens on %s, but service %s takes its clients", at, s.Name))
		}
	}
	if h.cfg != nil && out == nil {
		out = append(out, ok("no other program listens on an address of a service"))
	}
	return out
}

// publishedPorts finds DNAT of a port that a service uses at the host's addresses, such as a container's published port. The rule hides new
// clients from the gateway, and the data plane resets the translated connections, which have no socket here.
func publishedPorts(h *checkInput) (out []finding) {
	for v, s := range h.config().Services() {
		if !isAtHost(v, s) {
			continue
		}
		if r, found := h.firewall().find(func(r firewallRule) bool { return r.newAddress.IsValid() && s.HasPort(r.port) }); found {
			out = append(out, warn("remove that rule, or give the container or the service a different port",
				"chain %s translates port %d to %v (DNAT), but service %s also uses that port, so clients that match the rule are not served",
				r.chain, r.port, r.newAddress, s.Name))
		}
	}
	return out
}

// randomPorts finds masquerading with random ports beside a service at the host's addresses. A translated connection can then get
// a port that legs use. If its peer is a server's machine, the data plane takes the replies for those of a leg that has ended.
func randomPorts(h *checkInput) []finding {
	for v, s := range h.config().Services() {
		if isAtHost(v, s) && h.firewall().randomPortsChain != "" {
			return []finding{warn("give the services a virtual IP, or let the rule keep the source ports",
				"chain %s masquerades with random ports, so about half of its connections to the machines of service %s fail",
				h.firewall().randomPortsChain, s.Name)}
		}
	}
	return nil
}

// isAtHost reports whether clients reach a service at the host's own addresses.
func isAtHost(v *configs.VirtualIP, s *configs.Service) bool { return v.IsHost && !s.IsRouted(v) }

// takenBy returns the listeners that would receive a service's clients if there were no gateway. A wildcard listener is considered only for
// the host's own addresses, because nobody expects such a program at a virtual IP.
func takenBy(v *configs.VirtualIP, s *configs.Service, listeners []netip.AddrPort) []netip.AddrPort {
	destinations := slices.Concat(s.Destinations(v), s.Bindings(v)) // also those that the host will get
	return slices.DeleteFunc(slices.Clone(listeners), func(at netip.AddrPort) bool {
		acceptsAt := func(a netip.Addr) bool { return at.Addr() == a || isAtHost(v, s) && isWildcardFor(at.Addr(), a) }
		return !s.HasPort(at.Port()) || !slices.ContainsFunc(destinations, acceptsAt)
	})
}

// isWildcardFor reports whether a socket that is bound to one address may accept clients at another. By default, the IPv6 wildcard
// includes IPv4.
func isWildcardFor(bound, a netip.Addr) bool {
	return bound.IsUnspecified() && (bound.Is6() || a.Is4())
}

// listening returns the local addresses of all listening TCP sockets, sorted.
func listening() (all []netip.AddrPort) {
	const listen = 10 // TCP_LISTEN, include/net/tcp_states.h
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		sockets, _ := netlink.SocketDiagTCP(family)
		for _, s := range sockets {
			if a, valid := netip.AddrFromSlice(s.ID.Source); valid && s.State == listen {
				all = append(all, netip.AddrPortFrom(a.Unmap(), s.ID.SourcePort))
			}
		}
	}
	slices.SortFunc(all, netip.AddrPort.Compare)
	return slices.Compact(all)
}

// FindSSHD reports where the host's own SSH server listens, if a service would take its clients. On ports other than 22, it recognises the
// server by its greeting, because the daemon may not inspect other processes, and systemd may own the socket.
func FindSSHD(v *configs.VirtualIP, s *configs.Service) (at netip.AddrPort, found bool) {
	const sshPort = 22
	for _, at := range takenBy(v, s, listening()) {
		if at.Port() == sshPort || greetsLikeSSH(at) {
			return at, true
		}
	}
	return netip.AddrPort{}, false
}

// greetsLikeSSH reports whether a listener of this host sends the identification string of RFC 4253, 4.2. Connections to a
// wildcard go to the loopback address, where the gateway takes no clients.
func greetsLikeSSH(at netip.AddrPort) bool {
	const prefix = "SSH-"
	const patience = 300 * time.Millisecond // a program that sends no greeting delays each daemon start by this long
	c, err := net.DialTimeout("tcp", at.String(), patience)
	if err != nil {
		return false
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(patience))
	greeting, _ := io.ReadAll(io.LimitReader(c, int64(len(prefix)))) // a silent program sends nothing
	return string(greeting) == prefix
}

// unservedAddresses finds the host's addresses at which a top-level service must not accept clients.
func unservedAddresses(h *checkInput) (out []finding) {
	for _, s := range h.config().Services() {
		for _, a := range s.LeftToHost {
			out = append(out, warn("run sttcp check, which names the conflict",
				"service %s accepts no clients at %v, where its port belongs to a server, another service or the host's SSH server", s.Name, a))
		}
	}
	return out
}
