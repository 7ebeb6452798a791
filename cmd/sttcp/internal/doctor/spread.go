package doctor

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/takeover/announce"
	"sttcp/takeover/vip"
)

// With spread, a packet can arrive at any gateway, which passes it on to the gateway that serves the connection's shard. A
// passed packet keeps the client's source address, so a reverse-path filter may drop it. This file finds such filters.

// spreadServices lists the services that are spread over several gateways, with the configuration's warnings about them.
func spreadServices(h *checkInput) (out []finding) {
	for v, s := range h.config().Services() {
		if v.Spreads(s) {
			out = append(out, ok("service %s spreads over %d shards", s.Name, len(v.Shards())))
		}
		for _, warning := range h.cfg.SpreadWarnings(v, s) {
			out = append(out, warn("", "%s", warning))
		}
	}
	return out
}

// sharedAddress is an address that all gateways have.
type sharedAddress struct {
	configs.VIPAddress
	shards []vip.Addr // the shard addresses of the same IP version
}

// sharedAddresses returns the addresses of all virtual IPs with spread.
func (ci *checkInput) sharedAddresses() (out []sharedAddress) {
	for _, v := range ci.config().VirtualIPs {
		if !v.Spread {
			continue
		}
		for _, a := range v.Addresses {
			hasOtherVersion := func(shard vip.Addr) bool { return shard.Address.Is4() != a.Address.Is4() }
			out = append(out, sharedAddress{a, slices.DeleteFunc(vip.AddrsOf(v.Shards()...), hasOtherVersion)})
		}
	}
	return out
}

// passedAtHost checks whether this host accepts the packets that other gateways pass on to it.
func passedAtHost(h *checkInput) (out []finding) {
	for _, shared := range h.sharedAddresses() {
		for _, shard := range shared.shards {
			out = appendNew(out, h.checkArrival(shared, shard.Interface))
		}
	}
	return out
}

func appendNew(all []finding, f finding) []finding {
	if slices.Contains(all, f) {
		return all
	}
	return append(all, f)
}

// checkArrival checks whether a reverse-path filter on link would drop a client's SYN that another gateway has passed on.
func (ci *checkInput) checkArrival(shared sharedAddress, link string) finding {
	arrive := fmt.Sprintf("passed packets for %s arrive on %s", shared.Address, link)
	if link == shared.Interface {
		return ok("%s, as the clients' own do", arrive)
	}
	if mode, key := ci.highest(link, "rp_filter"); mode == 1 && shared.Address.Is4() {
		return fail(set(conf("ipv4", link, "rp_filter"), 2),
			"%s with the clients' addresses, and strict reverse-path filtering drops them (%s)", arrive, key)
	}
	if r, found := ci.firewall().find(func(r firewallRule) bool { return r.checksReversePath }); found {
		return warn(fmt.Sprintf("accept packets to %s before that rule", shared.Address),
			"%s with the clients' addresses, and the reverse-path filter of chain %s may drop them", arrive, r.chain)
	}
	return ok("%s, which has no strict reverse-path filter; a firewall must accept the services there too", arrive)
}

// passedAtRouters checks whether the packets that this host passes on would reach the other gateways.
func passedAtRouters(h *checkInput) (out []finding) {
	for _, shared := range h.sharedAddresses() {
		var routed []netip.Addr
		for _, shard := range shared.shards {
			if len(h.subnetLinks(shard.Address)) == 0 {
				routed = append(routed, shard.Address)
			}
		}
		if routed == nil {
			out = append(out, ok("passed packets for %s do not go through a router", shared.Address))
		} else {
			out = append(out, h.checkRouters(shared.Address, slices.DeleteFunc(routed, isOwnAddress))...)
		}
	}
	return out
}

const (
	loosenRouters = "use loose mode on the routers' ports towards the gateways (Linux: rp_filter=2; cloud: disable the source check), " +
		"or take source_addresses from a network that all gateways are in"
	routersUnknown = "passed packets for %s keep the clients' addresses, and it is unknown whether strict reverse-path " +
		"filtering (uRPF) at a router drops them, because %s"
)

// checkRouters checks whether the routers towards the other gateways forward packets with a client's source address.
func (ci *checkInput) checkRouters(shared netip.Addr, shards []netip.Addr) (out []finding) {
	if len(shards) == 0 {
		return []finding{warn(loosenRouters, routersUnknown, shared, "no other gateway currently has a shard")}
	}
	far := slices.IndexFunc(shards, func(a netip.Addr) bool { return !ci.repliesBehindOneRouter(a) }) // also resolves the routers
	isProbed := map[string]bool{}
	for _, shard := range shards {
		if router := announce.NextHop(shard, ""); !isProbed[router.IP.String()] {
			isProbed[router.IP.String()] = true
			out = append(out, ci.probeRouter(router, shared, shard))
		}
	}
	if far >= 0 {
		why := fmt.Sprintf("shard %s is not served at the moment, or is more than one router away", shards[far])
		out = append(out, warn(loosenRouters, routersUnknown, shared, why))
	}
	return out
}

// probeRouter checks whether the first router towards a shard forwards a packet from this host that has another host's source address.
func (ci *checkInput) probeRouter(router netlink.Neigh, shared, shard netip.Addr) finding {
	own, err := SourceTowards(shard)
	if err != nil {
		return fail("add a route to the source_addresses, or a default route", "no route to shard %s (%v)", shard, err)
	}
	forwards := func(source netip.Addr) bool {
		ctx, cancel := context.WithTimeout(context.Background(), responseTime)
		defer cancel()
		return announce.SendsBack(ctx, router, source, own)
	}
	stranger, exists := ci.strangerLike(shard)
	switch {
	case forwards(stranger):
		return ok("router %s forwards packets from this host with a different source address, like passed packets", router.IP)
	case exists && forwards(own): // loose mode may also drop an address that does not exist
		return fail(loosenRouters, "router %s drops packets from this host with source address %s, as strict reverse-path filtering "+
			"(uRPF) does, so it would drop the passed packets for %s", router.IP, stranger, shared)
	}
	return warn(loosenRouters, routersUnknown, shared, fmt.Sprintf("router %s did not return the probe", router.IP))
}

// strangerLike returns an address outside this host's subnets, with the IP version of like. It prefers a configured server or
// node. Otherwise it returns an unused address, and exists is false.
func (ci *checkInput) strangerLike(like netip.Addr) (stranger netip.Addr, exists bool) {
	var known []netip.Addr
	for _, s := range ci.servers() {
		known = append(known, s.Address)
	}
	for _, node := range ci.cfg.Cluster.Join {
		if at, err := netip.ParseAddrPort(node); err == nil {
			known = append(known, at.Addr())
		}
	}
	for _, a := range known {
		isOutside := len(ci.subnetLinks(a)) == 0 && !isOwnAddress(a)
		if isOutside && a.Is4() == like.Is4() {
			return a, true
		}
	}
	return announce.AnywhereLike(like), false
}

// repliesBehindOneRouter reports whether the gateway at a shard's address is at most one router away. It connects with a TTL
// of 2 and counts a refusal as a reply.
func (ci *checkInput) repliesBehindOneRouter(shard netip.Addr) bool {
	const hops = 2
	dialer := net.Dialer{Timeout: responseTime, Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) { // each IP version has only one of these options
			_ = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_TTL, hops)
			_ = unix.SetsockoptInt(int(fd), unix.SOL_IPV6, unix.IPV6_UNICAST_HOPS, hops)
		})
	}}
	c, err := dialer.Dial("tcp", netip.AddrPortFrom(shard, ci.cfg.Cluster.Link.Port()).String())
	if err == nil {
		_ = c.Close()
	}
	return err == nil || errors.Is(err, unix.ECONNREFUSED)
}
