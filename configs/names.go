package configs

import (
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

// hostName matches the names of RFC 1123, 2.1, and those with underscores, which container platforms assign. The last label must not be
// numeric, so that a mistyped IP address is not accepted as a name.
var hostName = regexp.MustCompile(`^([a-z0-9_][a-z0-9_-]{0,62}\.)*[a-z_][a-z0-9_-]{0,62}\.?$`)

// parseHost returns the canonical form of an IP address or a host name.
func parseHost(s string) (any, error) {
	if name := strings.ToLower(s); len(name) <= 254 && hostName.MatchString(name) {
		return name, nil
	}
	if host, port, _ := net.SplitHostPort(s); isHostPort(s) && host != "" {
		return nil, fmt.Errorf("the port needs its own key: {address: %s, port: %s}", host, port)
	}
	address, err := parseAddress(s)
	if err != nil {
		return nil, err
	}
	return address.(netip.Addr).String(), nil
}

// HostName returns the server's host name, or "" if the file gives an IP address.
func (s Server) HostName() string {
	if _, err := netip.ParseAddr(s.Host); err == nil {
		return ""
	}
	return s.Host
}

// AddressKey returns the server's key in ResolvedAddresses, or "" if the file gives an IP address. The key is the host name, and for a replica
// also the server's name, as in "web.example.org#r1".
func (s Server) AddressKey() string {
	if s.IsReplica {
		return s.Host + "#" + s.Name
	}
	return s.HostName()
}

// SplitAddressKey returns the host name in a result of AddressKey, and whether the key is a replica's.
func SplitAddressKey(key string) (hostName string, isReplica bool) {
	hostName, _, isReplica = strings.Cut(key, "#")
	return hostName, isReplica
}

// ClusterName returns a name that identifies the same machine on all gateways. For a replica this is its address, because gateways that
// started at different times can assign the same address to different replicas.
func (s Server) ClusterName() string {
	if s.IsReplica && s.Address.IsValid() {
		return s.Address.String()
	}
	return s.Name
}

// fillAddresses sets the Address of the servers for which the file gives one, and marks the replicas.
func (c *Config) fillAddresses() {
	for _, s := range c.Services() {
		for i, x := range s.Servers {
			s.Servers[i].Address, _ = netip.ParseAddr(x.Host) // a host name leaves it invalid
			isTwin := func(y Server) bool { return y.Name != x.Name && s.shares(x, s, y) }
			s.Servers[i].IsReplica = x.HostName() != "" && slices.ContainsFunc(s.Servers, isTwin)
		}
	}
}

// HostNames returns the sorted, unique host names of all servers.
func (c *Config) HostNames() []string { return c.ofNamedServers(Server.HostName) }

// AddressKeys returns the sorted, unique keys of all servers with host names.
func (c *Config) AddressKeys() []string { return c.ofNamedServers(Server.AddressKey) }

func (c *Config) ofNamedServers(describe func(Server) string) (all []string) {
	for _, s := range c.Services() {
		for _, x := range s.Servers {
			if x.HostName() != "" {
				all = append(all, describe(x))
			}
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// ResolvedAddresses maps the AddressKey of each server with a host name to its IP address. Unresolved servers are absent.
type ResolvedAddresses map[string]netip.Addr

// Of returns a server's address, which is invalid if it has none.
func (a ResolvedAddresses) Of(x Server) netip.Addr {
	if x.HostName() != "" {
		return a[x.AddressKey()]
	}
	return x.Address
}

// SetAddresses completes a configuration with the addresses of its host names. Call it before anything reads a server's Address.
func (c *Config) SetAddresses(addresses ResolvedAddresses) {
	for _, s := range c.Services() {
		for i, x := range s.Servers {
			s.Servers[i].Address = addresses.Of(x)
		}
	}
}

// WithAddresses returns a copy of the configuration in which the host names resolve to the given addresses.
func (c *Config) WithAddresses(addresses ResolvedAddresses) *Config {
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

// CanUse reports whether Parse would accept an address for the servers with a key. others contains the addresses of the other keys.
func (c *Config) CanUse(key string, address netip.Addr, others ResolvedAddresses) bool {
	if _, err := parseAddress(address.String()); err != nil || c.vipOf(address) != nil {
		return false
	}
	name, _ := SplitAddressKey(key)
	for vip, s := range c.Services() {
		for _, x := range s.Servers {
			if x.Host != name || x.AddressKey() != key {
				continue
			}
			if !s.canReach(vip, address) || s.mayHaveTwin(x, address, others) {
				return false
			}
		}
	}
	return true
}

// mayHaveTwin reports whether another server of the service could be the same program as server x at an address. A name with IPv4 and
// IPv6 addresses lists each machine twice, so its replicas must keep to one IP version.
func (s *Service) mayHaveTwin(x Server, address netip.Addr, others ResolvedAddresses) bool {
	return slices.ContainsFunc(s.Servers, func(y Server) bool {
		other := others.Of(y)
		if y.Name == x.Name || !other.IsValid() || !s.havePortInCommon(x, s, y) {
			return false
		}
		return other == address || y.Host == x.Host && other.Is4() != address.Is4()
	})
}

// canReach reports whether all legs of a service can have a source address of a server's IP version.
func (s *Service) canReach(vip *VirtualIP, server netip.Addr) bool {
	if s.Source == SourceClient {
		hasOtherVersion := func(a netip.Addr) bool { return a.IsValid() && a.Is4() != server.Is4() }
		return !hasOtherVersion(s.Listen) && !slices.ContainsFunc(s.Destinations(vip), hasOtherVersion)
	}
	if vip.Spread {
		return len(vip.SourcesLike(server)) > 0
	}
	return vip.IsHost || vip.AddressLike(server).IsValid()
}

// IsOnHostOf reports whether two servers have the same address, or the same AddressKey. A name can move to another address at any time.
func (s Server) IsOnHostOf(y Server) bool {
	return s.AddressKey() == y.AddressKey() && (s.HostName() != "" || s.Address == y.Address)
}
