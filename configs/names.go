package configs

import (
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

// hostName matches the names of RFC 1123, 2.1, and those with underscores, which container platforms assign. The last label
// is no number, so that a mistyped IP address does not pass for a name.
var hostName = regexp.MustCompile(`^([a-z0-9_][a-z0-9_-]{0,62}\.)*[a-z_][a-z0-9_-]{0,62}\.?$`)

// parseHost returns the one spelling of an IP address or a host name.
func parseHost(s string) (any, error) {
	if name := strings.ToLower(s); len(name) <= 254 && hostName.MatchString(name) {
		return name, nil
	}
	if host, port, _ := net.SplitHostPort(s); isHostPort(s) && host != "" {
		return nil, fmt.Errorf("the port has a key of its own: {address: %s, port: %s}", host, port)
	}
	address, err := parseAddress(s)
	if err != nil {
		return nil, err
	}
	return address.(netip.Addr).String(), nil
}

// HostName returns the server's host name, or "" if the file gives an IP address.
func (x Server) HostName() string {
	if _, err := netip.ParseAddr(x.Host); err == nil {
		return ""
	}
	return x.Host
}

// fillAddresses sets the Address of the servers for which the file gives one.
func (c *Config) fillAddresses() {
	for _, s := range c.Services() {
		for i := range s.Servers {
			s.Servers[i].Address, _ = netip.ParseAddr(s.Servers[i].Host) // a host name leaves it invalid
		}
	}
}

// HostNames returns the host names of all servers, sorted, each one once.
func (c *Config) HostNames() (names []string) {
	for _, s := range c.Services() {
		for _, x := range s.Servers {
			if x.HostName() != "" {
				names = append(names, x.Host)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Addresses maps the host names of servers to their IP addresses. It lacks the names that have none.
type Addresses map[string]netip.Addr

// Of returns a server's address, which is invalid if it has none.
func (a Addresses) Of(x Server) netip.Addr {
	if x.HostName() != "" {
		return a[x.Host]
	}
	return x.Address
}

// SetAddresses completes a configuration with the addresses of its host names. Call it before anything reads a server's Address.
func (c *Config) SetAddresses(addresses Addresses) {
	for _, s := range c.Services() {
		for i, x := range s.Servers {
			s.Servers[i].Address = addresses.Of(x)
		}
	}
}

// WithAddresses returns a copy of the configuration in which the host names have other addresses.
func (c *Config) WithAddresses(addresses Addresses) *Config {
	next := *c
	next.VirtualIPs = slices.Clone(c.VirtualIPs)
	for v := range next.VirtualIPs {
		next.VirtualIPs[v].Services = slices.Clone(next.VirtualIPs[v].Services)
	}
	for _, s := range next.Services() {
		s.Servers = slices.Clone(s.Servers)
	}
	next.SetAddresses(addresses)
	return &next
}

// CanUse reports whether Parse would accept an address in place of a host name. others has the addresses of other names.
func (c *Config) CanUse(name string, address netip.Addr, others Addresses) bool {
	if _, err := parseAddress(address.String()); err != nil || c.vipOf(address) != nil {
		return false
	}
	for vip, s := range c.Services() {
		for _, x := range s.Servers {
			isTwin := func(y Server) bool { return y.Host != name && others.Of(y) == address && s.havePortInCommon(x, s, y) }
			if x.Host == name && (!s.canReach(vip, address) || slices.ContainsFunc(s.Servers, isTwin)) {
				return false
			}
		}
	}
	return true
}

// canReach reports whether all legs of a service can have a source address of a server's IP version.
func (s *Service) canReach(vip *VirtualIP, server netip.Addr) bool {
	if s.Source == SourceClient {
		return !slices.ContainsFunc(s.Destinations(vip), func(a netip.Addr) bool { return a.Is4() != server.Is4() })
	}
	if vip.Spread {
		return len(vip.SourcesLike(server)) > 0
	}
	return vip.AddressLike(server).IsValid()
}

// IsOnHostOf reports whether two servers have the same address, or the same host name. A name can leave an address at any time.
func (x Server) IsOnHostOf(y Server) bool {
	return x.HostName() == y.HostName() && (x.HostName() != "" || x.Address == y.Address)
}
