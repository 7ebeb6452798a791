package configs

import (
	"net/netip"
	"slices"
)

// This file says at which addresses a service accepts clients.

// HasOneAddress reports whether `listen` names a single address.
func (s *Service) HasOneAddress() bool { return s.Listen.IsValid() && !s.Listen.IsUnspecified() }

// IsRouted reports whether clients reach a service of v at an address that the gateway does not have, so the network must route
// their packets through the gateway. At the top level, only a server's address is routed; the host may get any other address later.
func (s *Service) IsRouted(v *VirtualIP) bool {
	return s.HasOneAddress() && (!v.IsHost || s.listensAtServer() && !v.has(s.Listen))
}

func (s *Service) listensAtServer() bool {
	return slices.ContainsFunc(s.Servers, func(x Server) bool { return x.Address == s.Listen })
}

// Destinations returns the addresses that clients of a service of v connect to. For a top-level service, there may be none.
func (s *Service) Destinations(v *VirtualIP) (out []netip.Addr) {
	if s.IsRouted(v) {
		return []netip.Addr{s.Listen}
	}
	for _, a := range v.Addresses {
		if s.selects(v, a.Address) && !slices.Contains(s.LeftToHost, a.Address) {
			out = append(out, a.Address)
		}
	}
	return out
}

// Bindings is like Destinations, but does not depend on the addresses that the host has now. As for a socket, an unspecified address
// stands for all the host's addresses of its IP version.
func (s *Service) Bindings(v *VirtualIP) []netip.Addr {
	switch {
	case s.HasOneAddress():
		return []netip.Addr{s.Listen}
	case !v.IsHost:
		return s.Destinations(v)
	}
	return slices.DeleteFunc([]netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()}, func(a netip.Addr) bool { return !s.selects(v, a) })
}

// selects reports whether `listen` includes an address of v.
func (s *Service) selects(v *VirtualIP, a netip.Addr) bool {
	switch {
	case s.HasOneAddress():
		return a == s.Listen
	case s.Listen.IsValid():
		return a.Is4() == s.Listen.Is4()
	}
	return !v.IsHost || !s.cannotServe(a)
}

// cannotServe reports whether clients at an address use a different IP version than a server, which `source: client` cannot translate.
func (s *Service) cannotServe(a netip.Addr) bool {
	hasOtherVersion := func(x Server) bool { return x.HostName() == "" && x.Address.Is4() != a.Is4() }
	return s.Source == SourceClient && slices.ContainsFunc(s.Servers, hasOtherVersion)
}

// claimedAddresses returns the addresses at which no other service may have the ports of s. They include the addresses that the host
// may get later, so that no new address leads to two services.
func (s serviceInFile) claimedAddresses() []netip.Addr {
	all := slices.Concat(s.Destinations(s.vip), s.Bindings(s.vip))
	for i := range s.vip.Services {
		if other := &s.vip.Services[i]; s.vip.IsHost && other.HasOneAddress() && !other.IsRouted(s.vip) && s.selects(s.vip, other.Listen) {
			all = append(all, other.Listen)
		}
	}
	return all
}
