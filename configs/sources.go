package configs

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
)

const (
	// PortsPerAddress is the number of connections that can share one source address towards the servers.
	PortsPerAddress = 30720
	// MaxSourceAddresses limits the source_addresses of a virtual IP, of both IP versions together.
	MaxSourceAddresses = 127
)

// parseSourcePrefix accepts an address, or a prefix that stands for all its addresses.
func parseSourcePrefix(s string) (any, error) {
	host, _, hasLength := strings.Cut(s, "/")
	parsed, err := parseAddress(host)
	if err != nil {
		return nil, errFormat
	}
	first := parsed.(netip.Addr)
	if first.IsLoopback() || first.IsLinkLocalUnicast() {
		return nil, errFormat
	}
	if !hasLength {
		return netip.PrefixFrom(first, first.BitLen()), nil
	}
	p, err := netip.ParsePrefix(s)
	switch {
	case err != nil:
		return nil, errFormat
	case p != p.Masked():
		return nil, fmt.Errorf("the gateway takes each address of a prefix, and this one begins at %s; write %s, or %s alone",
			p.Masked().Addr(), p.Masked(), first)
	}
	return p, nil
}

// addressesIn returns the addresses of a prefix, but at most one more than MaxSourceAddresses.
func addressesIn(p netip.Prefix) (all []netip.Addr) {
	for a := p.Addr(); p.Contains(a) && len(all) <= MaxSourceAddresses; a = a.Next() {
		all = append(all, a)
	}
	return all
}

// Sources returns each address of source_addresses.
func (v *VirtualIP) Sources() (all []netip.Addr) {
	for _, p := range v.SourceAddresses {
		all = append(all, addressesIn(p)...)
	}
	return all
}

// SourcesLike returns the Sources that have the same IP version as a.
func (v *VirtualIP) SourcesLike(a netip.Addr) []netip.Addr {
	return slices.DeleteFunc(v.Sources(), func(source netip.Addr) bool { return source.Is4() != a.Is4() })
}

// AddressLike returns the first of Addresses with the same IP version as a, or the zero Addr.
func (v *VirtualIP) AddressLike(a netip.Addr) netip.Addr { return v.firstLike(a).Address }

// InterfaceFor returns the interface of the address that AddressLike finds, or else that of the first address.
func (v *VirtualIP) InterfaceFor(a netip.Addr) string {
	return cmp.Or(v.firstLike(a).Interface, v.Addresses[0].Interface)
}

func (v *VirtualIP) firstLike(a netip.Addr) VIPAddress {
	for _, own := range v.Addresses {
		if own.Address.Is4() == a.Is4() {
			return own
		}
	}
	return VIPAddress{}
}

// has reports whether an address belongs to the virtual IP.
func (v *VirtualIP) has(a netip.Addr) bool {
	return slices.ContainsFunc(v.Addresses, func(x VIPAddress) bool { return x.Address == a }) ||
		slices.ContainsFunc(v.SourceAddresses, func(p netip.Prefix) bool { return p.Contains(a) })
}

// MayBeSource reports whether legs may come from an address, which is true of every address that moves with a shard.
func (c *Config) MayBeSource(a netip.Addr) bool {
	v := c.vipOf(a)
	return v != nil && (!v.Spread || slices.Contains(v.Sources(), a))
}

// sourceAddresses checks the source_addresses of the virtual IP at path. seen maps the addresses so far to their keys.
func (r *ruleChecker) sourceAddresses(path string, v *VirtualIP, seen map[string]string) {
	if len(v.Sources()) > MaxSourceAddresses {
		r.at(path+".source_addresses", "more than %d addresses; the gateway takes each address of a prefix, so give longer prefixes",
			MaxSourceAddresses)
		return
	}
	for i, p := range v.SourceAddresses {
		path := fmt.Sprintf("%s.source_addresses[%d]", path, i)
		if !v.Spread && !v.AddressLike(p.Addr()).IsValid() {
			r.at(path, "virtual IP %s has no address of this IP version; add one, or remove %s", v.Name, p)
		}
		for _, a := range addressesIn(p) {
			if _, isDuplicate := seen[a.String()]; isDuplicate {
				r.checkDuplicate(seen, path, a.String())
				break
			}
			seen[a.String()] = path
		}
		if r.host.Interfaces {
			r.checkHostAddresses(path, p)
		}
	}
}

// checkHostAddresses reports a prefix that contains the network or broadcast address of one of this host's IPv4 networks.
func (r *ruleChecker) checkHostAddresses(path string, p netip.Prefix) {
	own, _ := net.InterfaceAddrs() // without them there is nothing to report
	for _, each := range own {
		network, err := netip.ParsePrefix(each.String())
		if err != nil {
			continue
		}
		for _, a := range addressesIn(p) {
			if network.Contains(a) && isNetworkOrBroadcast(netip.PrefixFrom(a, network.Bits())) {
				r.at(path, "%s is the network or broadcast address of %s; choose a prefix without it", a, network.Masked())
				return
			}
		}
	}
}

// isNetworkOrBroadcast reports whether a prefix's address is the first or last one of an IPv4 network with more than two addresses.
func isNetworkOrBroadcast(p netip.Prefix) bool {
	isAtEdge := p.Addr() == p.Masked().Addr() || !p.Contains(p.Addr().Next())
	return p.Addr().Is4() && p.Bits() < 31 && isAtEdge
}

const tooFewPorts = "node.max_connections: %d connections need %d addresses towards the servers, with %d ports each, " +
	"but the virtual IPs have %d, which is enough for %d; add %d to source_addresses"

// warnOfPorts warns if the ports of all virtual IPs together cannot fill a table of the configured size.
func (c *Config) warnOfPorts(warn func(format string, args ...any)) {
	have := 0
	for i := range c.VirtualIPs {
		v := &c.VirtualIPs[i]
		if slices.ContainsFunc(v.Services, func(s Service) bool { return s.Source == SourceClient }) {
			return // its connections need no ports
		}
		have += v.sourceCount()
	}
	if need := (c.Node.MaxConnections + PortsPerAddress - 1) / PortsPerAddress; need > have && have > 0 {
		warn(tooFewPorts, c.Node.MaxConnections, need, PortsPerAddress, have, have*PortsPerAddress, need-have)
	}
}

// sourceCount returns the number of source addresses that are available for every server of a virtual IP: one address of the virtual IP or
// the gateway, plus the source_addresses of the server's IP version.
func (v *VirtualIP) sourceCount() int {
	sources := v.Sources()
	count := map[bool]int{} // by Is4
	for _, a := range sources {
		count[a.Is4()]++
	}
	fewest := len(sources)
	for _, s := range v.Services {
		for _, server := range s.Servers {
			if server.Address.IsValid() {
				fewest = min(fewest, count[server.Address.Is4()])
			}
		}
	}
	if v.Spread { // no leg comes from a shared address
		return fewest
	}
	return 1 + fewest
}
