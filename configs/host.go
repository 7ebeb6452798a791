package configs

import (
	"net/netip"
	"os"
	"slices"
	"strings"
)

// This file handles a single gateway that serves its host's own addresses. Parse turns the top-level key `services` into a
// VirtualIP with IsHost, so all other code sees only virtual IPs.

// hostVirtualIP is the name of that virtual IP in the status and the metrics.
const hostVirtualIP = "host"

// convertHostServices appends a virtual IP with the top-level services and the host's addresses, except those that belong to another
// virtual IP.
func (e *errorCollector) convertHostServices(c *Config, host HostChecks) {
	if len(c.HostServices) == 0 {
		return
	}
	v := VirtualIP{Name: hostVirtualIP, IsHost: true, Services: c.HostServices}
	if host.Addresses != nil {
		all, err := host.Addresses()
		if err != nil {
			e.at("services", "%v", err)
		}
		v.Addresses = slices.DeleteFunc(all, func(a VIPAddress) bool { return c.vipOf(a.Address) != nil })
	}
	c.HostServices = nil
	c.VirtualIPs = append(c.VirtualIPs, v)
}

// hostServices checks the top-level services.
func (r *ruleChecker) hostServices(all []serviceInFile) {
	all = slices.DeleteFunc(slices.Clone(all), func(s serviceInFile) bool { return !s.vip.IsHost })
	if len(all) > 0 && r.c.Cluster != nil {
		r.at("services", "a cluster needs a virtual IP, because a host's own address cannot move to another gateway; "+
			"choose an unused address, and move the services below it: "+
			"virtual_ips: [{name: front, addresses: [{address: 10.9.0.100/24, interface: eth0}], services: [...]}]")
		return
	}
	for _, s := range all {
		if r.host.Interfaces && len(s.Destinations(s.vip)) == 0 {
			r.at(s.path, "this host has no address at which clients could reach the service; bring its network up first (see: ip address)")
		}
		isOfServer := slices.ContainsFunc(s.Servers, func(x Server) bool { return x.Address == s.Listen })
		if r.host.Interfaces && s.IsRouted(s.vip) && !isOfServer {
			r.at(s.path+".listen", "%s is not an address of this host (see: ip address), nor of one of the servers; correct it, "+
				"or make it a virtual IP", s.Listen)
		}
		r.sparesSSHD(s)
	}
}

// sparesSSHD refuses a service that would lock the operator out of this host.
func (r *ruleChecker) sparesSSHD(s serviceInFile) {
	if r.host.FindSSHD == nil || s.Acknowledges(NoteHostSSHD) {
		return
	}
	if at, found := r.host.FindSSHD(s.vip, s.Service); found {
		r.at(s.path+".ports", "the SSH server of this host listens at %s, and the service would intercept its connections, so you could lock yourself "+
			"out; move that server to another port or address; "+
			"if you have another way to log in, add acknowledge: [%s] to the service", at, NoteHostSSHD)
	}
}

// IsRouted reports whether clients reach a service of v at an address that the gateway does not have, so the network must route
// their packets through the gateway.
func (s *Service) IsRouted(v *VirtualIP) bool {
	mayBeOfHost := v.IsHost && (len(v.Addresses) == 0 || v.has(s.Listen))
	return s.Listen.IsValid() && !mayBeOfHost
}

// isLoop reports whether the legs to server x would loop back to a service at the host's own addresses.
func (v *VirtualIP) isLoop(s *Service, x Server) bool {
	return v.IsHost && v.has(x.Address) && slices.ContainsFunc(v.Services, func(other Service) bool {
		hasPort := func(ports PortRange) bool { return slices.ContainsFunc(other.Ports, ports.Overlaps) }
		return slices.Contains(other.Destinations(v), x.Address) && slices.ContainsFunc(s.PortsOf(x), hasPort)
	})
}

// cannotServe reports whether clients at an address use a different IP version than a server, which `source: client` cannot translate.
func (s *Service) cannotServe(a netip.Addr) bool {
	hasOtherVersion := func(x Server) bool { return x.HostName() == "" && x.Address.Is4() != a.Is4() }
	return s.Source == SourceClient && slices.ContainsFunc(s.Servers, hasOtherVersion)
}

// defaultNodeName returns the first label of the host's name.
func defaultNodeName() string {
	full, _ := os.Hostname()
	name, _, _ := strings.Cut(full, ".")
	if _, err := formats["name"].parse(name); err != nil {
		return string(RoleGateway)
	}
	return name
}
