// Package ipsec keeps the data plane from sending plaintext where the host's IPsec policies forbid it.
//
// The data plane sends its packets directly to an interface, so the kernel neither encrypts them nor checks a policy. But the
// data plane looks up their routes, so routing rules can stop them: see Enforce.
//
// The functions use the network namespace of the calling thread, and need CAP_NET_ADMIN.
package ipsec

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"sttcp/configs"
)

// Selector selects the addresses and ports at one end of TCP connections.
type Selector struct {
	Addresses netip.Prefix
	Ports     configs.PortRange
}

// AllPorts selects every port.
var AllPorts = configs.PortRange{First: 0, Last: 65535}

// Host returns the Selector for some ports of one address.
func Host(a netip.Addr, ports configs.PortRange) Selector {
	return Selector{netip.PrefixFrom(a, a.BitLen()), ports}
}

// Anywhere returns the Selector for all addresses of the IP version of a.
func Anywhere(a netip.Addr) Selector { return Selector{netip.PrefixFrom(a, 0).Masked(), AllPorts} }

func (s Selector) overlaps(other Selector) bool {
	return s.Addresses.Overlaps(other.Addresses) && s.Ports.Overlaps(other.Ports)
}

func (s Selector) contains(other Selector) bool {
	hasAddresses := s.Addresses.Overlaps(other.Addresses) && s.Addresses.Bits() <= other.Addresses.Bits()
	return hasAddresses && s.Ports.Contains(other.Ports.First) && s.Ports.Contains(other.Ports.Last)
}

// intersect returns what two overlapping Selectors have in common.
func (s Selector) intersect(other Selector) Selector {
	if other.Addresses.Bits() > s.Addresses.Bits() {
		s.Addresses = other.Addresses
	}
	s.Ports = configs.PortRange{First: max(s.Ports.First, other.Ports.First), Last: min(s.Ports.Last, other.Ports.Last)}
	return s
}

// Policy is an entry of the kernel's security policy database (RFC 4301, 4.4.1) that concerns TCP.
type Policy struct {
	Local, Remote    Selector
	IsOutgoing       bool
	ForbidsPlaintext bool // it requires IPsec or discards the packets; otherwise it is an exception to later policies

	priority uint32
}

// String returns the policy's selector in the form with which `ip xfrm policy` starts an entry.
func (p Policy) String() string {
	if p.IsOutgoing {
		return fmt.Sprintf("src %v dst %v dir out", p.Local.Addresses, p.Remote.Addresses)
	}
	return fmt.Sprintf("src %v dst %v dir in", p.Remote.Addresses, p.Local.Addresses)
}

// Policies are policies in the order in which the kernel tries them.
type Policies []Policy

// Forbidding returns the first policy that forbids plaintext for some connections between two ends, in either direction.
func (all Policies) Forbidding(local, remote Selector) (Policy, bool) {
	for i, p := range all {
		if !p.ForbidsPlaintext || !p.Local.overlaps(local) || !p.Remote.overlaps(remote) {
			continue
		}
		isExcepted := slices.ContainsFunc(all[:i], func(earlier Policy) bool {
			hasAll := earlier.Local.contains(p.Local.intersect(local)) && earlier.Remote.contains(p.Remote.intersect(remote))
			return hasAll && earlier.IsOutgoing == p.IsOutgoing
		})
		if !isExcepted {
			return p, true
		}
	}
	return Policy{}, false
}

// Read returns the policies that would apply to the data plane's packets if the host itself sent and received them. A kernel
// without IPsec has none.
func Read() (Policies, error) {
	request := nl.NewNetlinkRequest(nl.XFRM_MSG_GETPOLICY, unix.NLM_F_DUMP)
	messages, err := request.Execute(unix.NETLINK_XFRM, nl.XFRM_MSG_NEWPOLICY)
	if errors.Is(err, unix.EPROTONOSUPPORT) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list IPsec policies: %w", err)
	}
	var all Policies
	for _, m := range slices.Backward(messages) { // the kernel lists the newest first; at equal priority the oldest wins
		p, applies, err := parse(m)
		if err != nil {
			return nil, fmt.Errorf("read an IPsec policy: %w", err)
		}
		if applies {
			all = append(all, p)
		}
	}
	slices.SortStableFunc(all, func(a, b Policy) int { return cmp.Compare(a.priority, b.priority) })
	return all, nil
}

// parse decodes an XFRM_MSG_NEWPOLICY message from the kernel (linux/xfrm.h). netlink.XfrmPolicyList omits the port masks.
func parse(message []byte) (p Policy, applies bool, err error) {
	info := nl.DeserializeXfrmUserpolicyInfo(message)
	attributes, err := nl.ParseRouteAttr(message[info.Len():])
	if err != nil {
		return p, false, err
	}
	selector, direction := &info.Sel, netlink.Dir(info.Dir)
	p = Policy{
		Local:            Selector{prefix(selector.Daddr, selector.PrefixlenD, selector.Family), ports(selector.Dport, selector.DportMask)},
		Remote:           Selector{prefix(selector.Saddr, selector.PrefixlenS, selector.Family), ports(selector.Sport, selector.SportMask)},
		IsOutgoing:       direction == netlink.XFRM_DIR_OUT,
		ForbidsPlaintext: netlink.PolicyAction(info.Action) == netlink.XFRM_POLICY_BLOCK,
		priority:         info.Priority,
	}
	if p.IsOutgoing {
		p.Local, p.Remote = p.Remote, p.Local
	}
	for _, a := range attributes {
		switch a.Attr.Type {
		case nl.XFRMA_TMPL:
			for template := range slices.Chunk(a.Value, nl.SizeofXfrmUserTmpl) {
				p.ForbidsPlaintext = p.ForbidsPlaintext || nl.DeserializeXfrmUserTmpl(template).Optional == 0
			}
		case nl.XFRMA_MARK, nl.XFRMA_IF_ID: // both begin with their value; the data plane's packets have neither
			if nl.NativeEndian().Uint32(a.Value) != 0 {
				return p, false, nil
			}
		}
	}
	isForTCP := selector.Proto == 0 || selector.Proto == unix.IPPROTO_TCP
	isForHost := p.IsOutgoing || direction == netlink.XFRM_DIR_IN
	holdsEverywhere := selector.Ifindex == 0 || p.ForbidsPlaintext // an exception for a single interface is ignored
	return p, isForTCP && isForHost && holdsEverywhere, nil
}

func prefix(address nl.XfrmAddress, bits uint8, family uint16) netip.Prefix {
	a := netip.AddrFrom16(address)
	if family == unix.AF_INET {
		a = netip.AddrFrom4([4]byte(address[:]))
	}
	return netip.PrefixFrom(a, int(bits)).Masked()
}

// ports returns the range for a port and its mask, which are in network byte order.
func ports(port, mask uint16) configs.PortRange {
	return configs.PortRange{First: nl.Swap16(port & mask), Last: nl.Swap16(port | ^mask)}
}
