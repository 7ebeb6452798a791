package doctor

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/proxy/dataplane/datapath"
	"sttcp/takeover/hostnet"
	"sttcp/takeover/vip"
)

// sysctl reads a number in /proc/sys. there is false if the kernel does not have the key.
func (ci *checkInput) sysctl(key string) (value int, there bool) {
	b, err := os.ReadFile(filepath.Join(ci.procSys, key))
	if err != nil {
		return 0, false
	}
	value, err = strconv.Atoi(strings.TrimSpace(string(b)))
	return value, err == nil
}

// set returns the command that sets a key. It uses slashes, because names of interfaces can contain dots.
func set(key string, value int) string { return fmt.Sprintf("sysctl -w %s=%d", key, value) }

// conf returns the key of a setting of an interface.
func conf(family, link, key string) string { return "net/" + family + "/conf/" + link + "/" + key }

// highest returns the effective value of a key that exists for `all` and for each interface: the kernel uses
// the higher one. It also returns the key that has this value.
func (ci *checkInput) highest(link, key string) (value int, culprit string) {
	for _, l := range []string{"all", link} {
		if v, _ := ci.sysctl(conf("ipv4", l, key)); v > value {
			value = v
			culprit = conf("ipv4", l, key)
		}
	}
	return value, culprit
}

// rpFilter warns about strict reverse path filtering, which drops packets if the route back uses another
// interface.
func rpFilter(h *checkInput) []finding {
	var out []finding
	for _, l := range h.links {
		if v, key := h.highest(l, "rp_filter"); v == 1 {
			out = append(out, warn(set(conf("ipv4", l, "rp_filter"), 2)+" (unless every route is symmetric)",
				"rp_filter of %s is strict (%s): the kernel drops packets whose route back uses another interface", l, key))
		}
	}
	if out == nil {
		out = append(out, ok("rp_filter is not strict"))
	}
	return out
}

// arpIgnore finds values with which the kernel does not answer ARP requests for a virtual IP: 8, and 2 if the
// interface has no subnet that contains the virtual IP. The value 3 does no harm, because the address is also on lo.
// The remedy is 1, because with 0 the host would also answer for addresses that it hides on lo.
func arpIgnore(h *checkInput) []finding {
	if !h.usesVIP(unix.AF_INET) {
		return nil
	}
	for _, l := range h.links {
		outside := func(a vip.Addr) bool {
			return a.Interface == l && a.Address.Is4() && !slices.Contains(h.subnetLinks(a.Address), l)
		}
		if v, key := h.highest(l, "arp_ignore"); v == 8 || v == 2 && slices.ContainsFunc(h.movingAddresses(), outside) {
			return []finding{fail(set(key, 1), "arp_ignore of %s is %d: the kernel would not answer ARP requests for the "+
				"virtual IPs", l, v)}
		}
	}
	return []finding{ok("arp_ignore permits replies for the virtual IPs")}
}

// secondInterfaces warns if a second interface is in the subnet of a virtual IP, because Linux answers ARP requests for all
// its addresses on every interface. It does not suggest arp_filter, which would let the routing table choose the answering
// interface.
func secondInterfaces(h *checkInput) (out []finding) {
	var named []string
	for _, a := range h.movingAddresses() {
		if !a.Address.Is4() {
			continue
		}
		links := h.subnetLinks(a.Address)
		for _, other := range links {
			isSecond := other != a.Interface && other != "lo" && slices.Contains(links, a.Interface)
			if !isSecond || slices.Contains(named, other) || !h.answersFor(a, other) {
				continue
			}
			named = append(named, other)
			out = append(out, warn(set(conf("ipv4", other, "arp_ignore"), 1)+" && "+set(conf("ipv4", other, "arp_announce"), 2),
				"%s is in the network of virtual IP %s, and neither arp_filter nor arp_ignore keeps it from answering for that address, "+
					"so clients may depend on the wrong interface", other, a))
		}
	}
	return out
}

// answersFor reports whether link answers ARP requests for a, which is on another interface in the same subnet.
func (ci *checkInput) answersFor(a vip.Addr, link string) bool {
	if ignore, _ := ci.highest(link, "arp_ignore"); ignore == 1 || ignore == 2 || ignore == 8 {
		return false
	}
	filter, _ := ci.highest(link, "arp_filter")
	return filter == 0 || ci.preferredLink(a.Address) == link
}

// preferredLink returns the interface of the route that the kernel takes to the network of an address.
func (ci *checkInput) preferredLink(a netip.Addr) string {
	subnets := ci.subnetsOf(a)
	if len(subnets) == 0 {
		return ""
	}
	network, _ := netip.AddrFromSlice(subnets[0].IP.Mask(subnets[0].Mask)) // the route to the address itself may be local
	name, _ := outgoing(network)
	return name
}

// enoughPorts is the number of ports that the advice of localPorts leaves to other programs.
const enoughPorts = 20_000

// localPorts warns if the kernel can give programs on this host the ports from which the data plane connects to
// servers. Such a program could end a client's connection.
func localPorts(h *checkInput) []finding {
	read := func(key string) string {
		b, _ := os.ReadFile(filepath.Join(h.procSys, "net/ipv4", key)) // the kernel may not have the key
		return strings.TrimSpace(string(b))
	}
	local := configs.PortRange{}
	reserved := read("ip_local_reserved_ports")
	_, _ = fmt.Sscan(read("ip_local_port_range"), &local.First, &local.Last)
	first, last := max(local.First, datapath.LegPorts.First), min(local.Last, datapath.LegPorts.Last)
	if first > last || slices.ContainsFunc(strings.Split(reserved, ","), func(ports string) bool {
		var r configs.PortRange
		_, _ = fmt.Sscanf(ports, "%d-%d", &r.First, &r.Last)
		return r.First <= first && last <= r.Last
	}) {
		return []finding{ok("no other program can be assigned a port of the data plane")}
	}
	all := strings.TrimPrefix(reserved+","+datapath.LegPorts.String(), ",")
	fix := "sysctl -w net/ipv4/ip_local_reserved_ports=" + all
	if left := local.Last - last + first - local.First; left < enoughPorts {
		fix = `sysctl -w net/ipv4/ip_local_port_range="32768 60999"`
	}
	return []finding{warn(fix,
		"ip_local_port_range contains ports of the data plane, %d-%d: other programs can disturb clients' connections", first, last)}
}

// forwarding checks IP forwarding if other hosts use this one as a router. Packets of services do not need
// it, but all others do.
func forwarding(h *checkInput) []finding {
	var out []finding
	for _, family := range []int{unix.AF_INET, unix.AF_INET6} {
		why, name := h.routedService(family), map[int]string{unix.AF_INET: "IPv4", unix.AF_INET6: "IPv6"}[family]
		if why == "" {
			continue
		}
		key := map[int]string{unix.AF_INET: "net/ipv4/ip_forward", unix.AF_INET6: conf("ipv6", "all", "forwarding")}[family]
		if v, _ := h.sysctl(key); v == 0 {
			out = append(out, warn(h.enableForwarding(family, key), "%s forwarding is off, and %s makes this host a router: "+
				"packets that do not belong to services will be dropped", name, why))
		} else {
			out = append(out, ok("%s forwarding is on", name))
		}
	}
	return out
}

// enableForwarding returns the commands that turn on IP forwarding safely. For IPv6 they may also set accept_ra to 2, because
// a forwarding host would otherwise lose the routes from router advertisements.
func (ci *checkInput) enableForwarding(family int, key string) string {
	commands, notes := []string{}, "restrict the firewall's forward chain to what is needed"
	var links []netlink.Link
	var hasLearntRoute map[int]bool
	if family == unix.AF_INET6 {
		links, _ = hostnet.Links(&netlink.Handle{})
		hasLearntRoute = linksWithLearntRoutes()
	}
	for _, l := range links {
		name, hasLearnt := l.Attrs().Name, hasLearntRoute[l.Attrs().Index]
		accepts, _ := ci.sysctl(conf("ipv6", name, "accept_ra"))
		switch {
		case accepts == 1 && (slices.Contains(ci.links, name) || hasLearnt):
			commands = append(commands, set(conf("ipv6", name, "accept_ra"), 2))
		case accepts == 0 && hasLearnt:
			notes += "; first make the network manager keep learning routes on " + name + ", as IPv6AcceptRA=yes does"
		}
	}
	return fmt.Sprintf("%s (%s)", strings.Join(append(commands, set(key, 1)), " && "), notes)
}

// linksWithLearntRoutes returns the indexes of the interfaces that have a route from a router advertisement.
func linksWithLearntRoutes() map[int]bool {
	links := map[int]bool{}
	_ = hostnet.VisitRoutes(hostnet.RouteFilter{Family: unix.AF_INET6, Protocol: unix.RTPROT_RA}, func(r netlink.Route) bool {
		links[r.LinkIndex] = true
		return true
	}) // an incomplete list is still useful
	return links
}
