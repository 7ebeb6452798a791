package ipsec

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"sttcp/configs"
)

// Each outgoing policy becomes a routing rule that only the data plane's lookups match:
//
//	160: from LOCAL to REMOTE iif sttcp-in goto 162       an exception
//	160: from LOCAL to REMOTE iif sttcp-in lookup 7974    the table has one route: prohibit default
//	162: from all nop
//
// A rule with the action prohibit would not work: for IPv6, bpf_fib_lookup() reports it like an address of this host. The rules have the
// priority 160 or 161. New rules use whichever of the two the old rules do not, so that the old rules can stay until the new ones are in
// place.
const (
	firstPriority   = 160
	endPriority     = 162
	prohibitedTable = 7974
	routingProtocol = 173 // marks all rules and routes of the gateway
)

// Enforce makes route lookups fail for packets that must not leave as plaintext, if their input interface is `from`. The rules stay when
// the daemon exits.
func Enforce(from string) error {
	all, err := Read()
	if err != nil {
		return err
	}
	return setRules(all, from)
}

// Remove removes the rules that Enforce added, even if that was in a previous daemon.
func Remove() error { return setRules(nil, "") }

// IsEnforced reports whether the kernel has rules that Enforce added.
func IsEnforced() bool {
	all, _ := netlink.RuleList(netlink.FAMILY_ALL)
	return slices.ContainsFunc(all, isOwn)
}

func isOwn(r netlink.Rule) bool {
	return r.Protocol == routingProtocol && firstPriority <= r.Priority && r.Priority <= endPriority
}

func setRules(all Policies, from string) error {
	var errs []error
	for _, anywhere := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		errs = append(errs, setRulesOf(anywhere, all.rules(anywhere, from)))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("write the routing rules for IPsec policies: %w", err)
	}
	return nil
}

// setRulesOf replaces the gateway's rules in the kernel with `want` for the IP version of an address.
func setRulesOf(version netip.Addr, want []netlink.Rule) error {
	end := newRule(version)
	end.Priority = endPriority
	end.Type = unix.FR_ACT_NOP
	prohibit := &netlink.Route{
		Dst: ipNet(Anywhere(version).Addresses), Table: prohibitedTable, Type: unix.RTN_PROHIBIT, Protocol: routingProtocol,
	}
	has, err := netlink.RuleList(end.Family)
	if err != nil {
		return unless(err, unix.EAFNOSUPPORT, unix.EOPNOTSUPP) // the host does not support IPv6
	}
	has = slices.DeleteFunc(has, func(r netlink.Rule) bool { return !isOwn(r) })
	switch {
	case len(want) == 0 && len(has) == 0:
		return nil
	case len(want) == 0:
		return errors.Join(deleteRules(has), unless(netlink.RouteDel(prohibit), unix.ESRCH))
	}
	if err := errors.Join(unless(netlink.RouteAdd(prohibit), unix.EEXIST), unless(netlink.RuleAdd(&end), unix.EEXIST)); err != nil {
		return err
	}
	return replaceRules(slices.DeleteFunc(has, func(r netlink.Rule) bool { return r.Priority == endPriority }), want)
}

// replaceRules adds the wanted rules in their order and then deletes the old ones. It leaves equal rules alone.
func replaceRules(old, want []netlink.Rule) error {
	if slices.EqualFunc(old, want, isSame) {
		return nil
	}
	priority := firstPriority
	if len(old) > 0 && old[0].Priority == firstPriority {
		priority++
	}
	if i := slices.IndexFunc(old, func(r netlink.Rule) bool { return r.Priority == priority }); i >= 0 { // left by an interrupted call
		if err := deleteRules(old[i:]); err != nil {
			return err
		}
		old = old[:i]
	}
	for _, r := range want {
		r.Priority = priority
		if err := netlink.RuleAdd(&r); err != nil {
			return fmt.Errorf("add the rule from %v to %v: %w", r.Src, r.Dst, err)
		}
	}
	return deleteRules(old)
}

func deleteRules(rules []netlink.Rule) error {
	var errs []error
	for _, r := range rules {
		errs = append(errs, unless(netlink.RuleDel(&r), unix.ENOENT))
	}
	return errors.Join(errs...)
}

// rules returns the rules for the outgoing policies of one IP version, without priorities.
func (all Policies) rules(version netip.Addr, from string) (out []netlink.Rule) {
	seen := map[string]bool{}
	for _, p := range all {
		if !p.IsOutgoing || p.Local.Addresses.Addr().Is4() != version.Is4() {
			continue
		}
		r := newRule(version)
		r.IifName = from
		r.Sport = portRange(p.Local.Ports)
		r.Dport = portRange(p.Remote.Ports)
		if p.ForbidsPlaintext {
			r.Table = prohibitedTable
		} else {
			r.Goto = endPriority
		}
		for _, r.Src = range networks(p.Local.Addresses) {
			for _, r.Dst = range networks(p.Remote.Addresses) {
				if !seen[selectorOf(r)] {
					out = append(out, r)
					seen[selectorOf(r)] = true
				}
			}
		}
	}
	for len(out) > 0 && out[len(out)-1].Table != prohibitedTable { // a trailing exception has no effect
		out = out[:len(out)-1]
	}
	return out
}

func selectorOf(r netlink.Rule) string { return fmt.Sprint(r.Src, r.Dst, r.Sport, r.Dport) }

func isSame(a, b netlink.Rule) bool { return selectorOf(a) == selectorOf(b) && a.Table == b.Table }

func newRule(version netip.Addr) netlink.Rule {
	r := netlink.NewRule()
	r.Family = nl.GetIPFamily(version.AsSlice())
	r.Protocol = routingProtocol
	return *r
}

// networks converts a prefix for use in routing rules. It splits a /0 into two halves, because the kernel rejects a rule
// without a prefix as a duplicate of a similar rule with any prefix.
func networks(p netip.Prefix) []*net.IPNet {
	if p.Bits() > 0 {
		return []*net.IPNet{ipNet(p)}
	}
	lower, upper := ipNet(netip.PrefixFrom(p.Addr(), 1)), ipNet(netip.PrefixFrom(p.Addr(), 1))
	upper.IP[0] = 0x80
	return []*net.IPNet{lower, upper}
}

func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// portRange returns ports for a rule. Rules cannot name the ports 0 and 65535, so a range that ends at 65535 becomes all ports.
func portRange(r configs.PortRange) *netlink.RulePortRange {
	if r.Last == AllPorts.Last {
		return nil
	}
	return netlink.NewRulePortRange(max(r.First, 1), max(r.Last, 1))
}

// unless returns err, or nil if it is one of the harmless errors.
func unless(err error, harmless ...error) error {
	if slices.ContainsFunc(harmless, func(h error) bool { return errors.Is(err, h) }) {
		return nil
	}
	return err
}
