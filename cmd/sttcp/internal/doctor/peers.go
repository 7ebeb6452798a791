package doctor

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/cluster/link"
	"sttcp/cmd/admin"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers/health"
	"sttcp/takeover/announce"
	"sttcp/takeover/vip"
)

// responseTime is how long the checks wait for a server or another node.
var responseTime = time.Second

// serverAnswers connects to each server and checks whether full-sized packets reach it. If possible, it connects from the
// data plane's source address, which also tests the server's route back to that address.
func serverAnswers(h *checkInput) []finding {
	var out []finding
	isProbed := map[netip.Addr]bool{} // Linux sends at most six ICMP errors in a burst, and each MTU probe uses two
	for _, s := range h.servers() {
		path := h.pathTo(s)
		at := path.To
		roundTrip, err := timeHandshake(s, path)
		if err != nil {
			cause, fix := explain(at, err)
			out = append(out, warn(fix, "%s does not reply at %s (%s)", s, at, cause))
			continue
		}
		out = append(out, ok("%s replies at %s", s, at))
		out = append(out, tooDistant(s, roundTrip)...)
		out = append(out, serverEncrypts(s, path)...)
		if isProbed[s.Address] {
			continue
		}
		isProbed[s.Address] = true
		name, _ := outgoing(s.Address)
		if l, err := net.InterfaceByName(name); err == nil && receives(s.Address, 100) && !receives(s.Address, l.MTU) {
			out = append(out, warn("correct the MTU on the switches and tunnels along the path, or set a smaller mtu on the route to it",
				"packets of %d bytes to %s are lost, but small ones are not", l.MTU, s))
		}
	}
	return out
}

// pathTo returns the addresses for a test connection to a server. It uses the data plane's source address if this host has
// that address now.
func (ci *checkInput) pathTo(s server) health.Path {
	path := health.Path{To: s.service.ServerAddr(s.Server)}
	if source := ci.legSource(s); source.IsValid() && isOwnAddress(source) {
		path.From = source
	}
	return path
}

// receives reports whether a host receives an unfragmented IP packet of this size. It sends a datagram to a port that nobody uses
// (traceroute's), so the host replies with an ICMP error. If a router reports that the packet is too big, receives returns true, because
// TCP will send smaller ones.
func receives(a netip.Addr, size int) bool {
	headers := 48 // bytes of IPv6 and UDP
	if a.Is4() {
		headers = 28
	}
	c, err := net.DialTimeout("udp", netip.AddrPortFrom(a, 33434).String(), responseTime)
	if err == nil {
		defer c.Close()
		_, err = c.Write(make([]byte, size-headers))
	}
	if err == nil {
		err = c.SetReadDeadline(time.Now().Add(responseTime))
	}
	if err == nil {
		_, err = c.Read(make([]byte, 1))
	}
	return errors.Is(err, unix.ECONNREFUSED) || errors.Is(err, unix.EMSGSIZE)
}

// explain returns why a server does not reply, and the remedy.
func explain(at netip.AddrPort, err error) (cause, fix string) {
	entry := announce.NextHop(at.Addr(), "")
	hop, _ := netip.AddrFromSlice(entry.IP)
	unresolved := entry.State&(unix.NUD_FAILED|unix.NUD_INCOMPLETE) != 0
	switch {
	case unresolved && hop.Is6() && isNeighbour(hop):
		return "this host's firewall drops neighbour discovery",
			"accept icmpv6 types nd-neighbor-solicit and nd-neighbor-advert, in and out"
	case errors.Is(sendSYN(at), unix.EPERM):
		return "this host's firewall drops packets to it", "accept them in the output chains (nft list ruleset)"
	case errors.Is(err, unix.ECONNREFUSED):
		return "connection refused", "start its program, and make it listen on this address, not only on 127.0.0.1 (on the server: ss -ltn)"
	case unresolved:
		return fmt.Sprintf("no host has the address %s on this network", entry.IP), "start the host, or correct its address, cable or VLAN"
	case entry.State&unix.NUD_PERMANENT != 0:
		return fmt.Sprintf("%s has the static hardware address %s here", entry.IP, entry.HardwareAddr),
			"if that is not its address: ip neigh del " + entry.IP.String() + " dev INTERFACE"
	}
	return err.Error(), "start it, or check its firewall and its return route (on the server: ip route get ADDRESS OF THIS HOST); " +
		"if it is more than a second away, raise health.timeout and health.connect_timeout"
}

// nodesReply finds firewalls between the nodes of a cluster, and nodes with a different secret. It connects to the link of each node in
// cluster.join, and of each node that the running daemon knows to be alive.
func nodesReply(h *checkInput) (out []finding) {
	c := h.config().Cluster
	if c == nil {
		return nil
	}
	isAlive := map[string]bool{} // by the address of the link
	for _, node := range c.Join {
		name, _, _ := net.SplitHostPort(node) // the configuration is valid
		isAlive[net.JoinHostPort(name, fmt.Sprint(c.Link.Port()))] = false
	}
	const remedy = "accept TCP port %d from all nodes in the firewall on %s, including on the virtual IPs"
	for _, n := range h.daemonStatus().Nodes {
		if n.Alive && n.Link != "" && !n.Self {
			isAlive[n.Link] = true
		}
		if n.Alive && !n.Connected && slices.Contains(c.Voters, n.Name) {
			out = append(out, fail(fmt.Sprintf(remedy, c.Link.Port(), "this host"),
				"node %s is alive, but does not reach this node's cluster.link", n.Name))
		}
	}
	isLinkBesideGossip := c.Link.Addr().IsUnspecified() || c.Link.Addr() == c.Gossip.Addr() // or cluster.join has other addresses
	for _, at := range slices.Sorted(maps.Keys(isAlive)) {
		err := link.Reach(h.cfg, at, responseTime)
		to, _ := netip.ParseAddrPort(at) // invalid for a host name
		switch {
		case errors.Is(err, link.ErrForeign):
			out = append(out, fail("copy cluster.secret_file from one node to all others", "%s: %v", at, err))
		case err == nil, errors.Is(err, unix.ECONNREFUSED) && !isAlive[at]: // the node may not be running yet
			out = append(out, ok("no firewall blocks cluster.link %s", at))
		case isAlive[at], isLinkBesideGossip && to.IsValid() && hostReplies(to.Addr(), c.Gossip.Port()):
			out = append(out, fail(fmt.Sprintf(remedy, to.Port(), "that host"),
				"another node's host is up, but its cluster.link %s does not reply (%v)", at, err))
		default:
			out = append(out, warn("start that host, or allow this port in its firewall",
				"no reply from another node's cluster.link %s (%v)", at, err))
		}
	}
	return out
}

// hostReplies reports whether a host accepts or refuses a connection to a port, or answers ARP or neighbour discovery.
func hostReplies(a netip.Addr, port uint16) bool {
	c, err := net.DialTimeout("tcp", netip.AddrPortFrom(a, port).String(), responseTime)
	if err == nil {
		_ = c.Close()
	}
	return err == nil || errors.Is(err, unix.ECONNREFUSED) || isNeighbour(a)
}

// isNeighbour reports whether a host on a directly attached network has the address. It probes with a packet socket, which bypasses the
// firewall.
func isNeighbour(a netip.Addr) bool {
	link, _ := outgoing(a)
	err := announce.FindConflict(context.Background(), []vip.Addr{{Address: a, Interface: link}})
	return errors.Is(err, announce.ErrConflict)
}

// daemonStatus returns the status of the running daemon. It is empty if no daemon is running, or if the daemon requires a token.
func (ci *checkInput) daemonStatus() admin.Status {
	_, addr := ci.config().AdminAddr()
	c := admin.Dial(addr, "")
	defer c.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 3*responseTime)
	defer cancel()
	st, _ := c.Status(ctx)
	return st
}

// notes returns the problems that a running gateway has found in its traffic.
func notes(h *checkInput) []finding {
	if h.cfg == nil {
		return nil
	}
	var out []finding
	for _, found := range h.daemonStatus().Findings {
		switch found.Kind {
		case status.NoCluster: // not a problem
		case status.ConfigWarning, status.HostSetting, status.NodeUnconnected: // other checks report these
		case status.Certificate: // the file may already have been renewed while the gateway still uses the old one
			out = append(out, finding{level: levelWarn, what: "the running gateway reports: " + found.Text})
		default:
			out = append(out, finding{level: h.levelOf(found), what: found.Text})
		}
	}
	return out
}

// levelOf rates a finding of the running gateway. A service without a working server, and a duplicate node name, are
// failures. Failed health checks are only a warning if this host's firewall drops them, because clients' packets bypass that
// firewall.
func (ci *checkInput) levelOf(found status.Finding) severity {
	cannotBeChecked := func(s server) bool {
		return s.service.Name == found.Service && errors.Is(sendSYN(s.service.ServerAddr(s.Server)), unix.EPERM)
	}
	onlyChecksAreBlocked := found.Kind == status.NoHealthyServer && slices.ContainsFunc(ci.servers(), cannotBeChecked)
	if found.Kind.Is(status.FailsDoctor) && !onlyChecksAreBlocked {
		return levelFail
	}
	return levelWarn
}
