package intercept

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/proxy/dataplane/datapath"
)

// If a service's address does not belong to this host, the host would forward its SYNs. Policy routing rules therefore send them to a
// routing table in which all addresses are local:
//
//	172: from all iif lo goto 174                             this host's own connections, such as health checks
//	173: from all to ADDRESS ipproto tcp dport PORT lookup 7973
//	173: from all fwmark 0x57a60000 lookup 7973               with termination: ICMP errors for the worker
//	174: from all nop
//
// The protocol number marks the rules and routes that belong to the gateway.
const (
	routingTable    = 7973
	routingProtocol = 173
	rulePriority    = 173
)

// Destination is an address and ports to which clients of a service connect.
type Destination struct {
	Address        netip.Addr
	Ports          configs.PortRange
	HasTermination bool // the worker accepts its connections, so all their packets go up the host's network stack
}

// Route makes this host receive the packets to these destinations. It removes the rules for all other
// destinations. added is true if a rule or route was missing.
func Route(to []Destination) (added bool, err error) {
	var errs []error
	for _, family := range []int{unix.AF_INET, unix.AF_INET6} {
		want := rules(family, to)
		has, err := netlink.RuleList(family)
		if errors.Is(err, unix.EAFNOSUPPORT) || errors.Is(err, unix.EOPNOTSUPP) {
			continue // the host does not support IPv6
		}
		errs = append(errs, err)
		is, err := setRoute(family, len(want) > 0)
		added = added || is
		errs = append(errs, err)
		for _, r := range want {
			err := netlink.RuleAdd(&r)
			added = added || err == nil
			errs = append(errs, unless(err, unix.EEXIST))
		}
		for _, r := range has {
			if isOwn(r) && !slices.ContainsFunc(want, func(w netlink.Rule) bool { return key(w) == key(r) }) {
				errs = append(errs, unless(netlink.RuleDel(&r), unix.ENOENT))
			}
		}
	}
	if err := errors.Join(errs...); err != nil {
		return added, fmt.Errorf("route services to this host: %w", err)
	}
	return added, nil
}

// isOwn reports whether Route added a rule. Package ipsec has earlier rules with the same protocol.
func isOwn(r netlink.Rule) bool { return r.Protocol == routingProtocol && r.Priority >= rulePriority-1 }

func hasRules() bool {
	all, _ := netlink.RuleList(netlink.FAMILY_ALL) // Route reports the error
	return slices.ContainsFunc(all, isOwn)
}

// key returns a text that identifies one of the gateway's rules.
func key(r netlink.Rule) string { return fmt.Sprint(r.Priority, r.Dst, r.Dport) }

// rules returns the routing rules for the destinations of one IP version. They do not apply to packets that
// this host itself sends.
func rules(family int, to []Destination) (out []netlink.Rule) {
	hasTermination := false
	for _, d := range to {
		if d.Address.Is4() != (family == unix.AF_INET) {
			continue
		}
		r := newRule(family, rulePriority)
		r.Dst = &net.IPNet{IP: d.Address.AsSlice(), Mask: net.CIDRMask(d.Address.BitLen(), d.Address.BitLen())}
		r.IPProto = unix.IPPROTO_TCP
		r.Dport = netlink.NewRulePortRange(d.Ports.First, d.Ports.Last)
		r.Table = routingTable
		out = append(out, r)
		hasTermination = hasTermination || d.HasTermination
	}
	if hasTermination {
		r := newRule(family, rulePriority)
		r.Mark = datapath.ErrorMark
		r.Table = routingTable
		out = append(out, r)
	}
	if len(out) == 0 {
		return nil
	}
	own, end := newRule(family, rulePriority-1), newRule(family, rulePriority+1)
	own.IifName = "lo"
	own.Goto = rulePriority + 1
	end.Type = frActNop
	return append([]netlink.Rule{end, own}, out...)
}

// frActNop is the rule action "do nothing", FR_ACT_NOP in linux/fib_rules.h.
const frActNop = 3

func newRule(family, priority int) netlink.Rule {
	r := netlink.NewRule()
	r.Family = family
	r.Priority = priority
	r.Protocol = routingProtocol
	return *r
}

// setRoute adds the route that makes every address local in the gateway's routing table, or removes it.
func setRoute(family int, on bool) (added bool, err error) {
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return false, err
	}
	size := net.IPv4len
	if family == unix.AF_INET6 {
		size = net.IPv6len
	}
	r := &netlink.Route{
		LinkIndex: lo.Attrs().Index, Dst: &net.IPNet{IP: make(net.IP, size), Mask: make(net.IPMask, size)}, Table: routingTable,
		Type: unix.RTN_LOCAL, Scope: netlink.SCOPE_HOST, Protocol: routingProtocol,
	}
	if on {
		err = netlink.RouteAdd(r)
		return err == nil, unless(err, unix.EEXIST)
	}
	return false, unless(netlink.RouteDel(r), unix.ESRCH)
}

// unless returns err, or nil if err is `done`, which means that there was nothing to do.
func unless(err, done error) error {
	if errors.Is(err, done) {
		return nil
	}
	return err
}
