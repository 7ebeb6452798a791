package configs

import (
	"fmt"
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
// virtual IP. It returns all of the host's addresses.
func (e *errorCollector) convertHostServices(c *Config, host HostChecks) (all []VIPAddress) {
	if len(c.HostServices) == 0 {
		return nil
	}
	v := VirtualIP{Name: hostVirtualIP, IsHost: true, Services: c.HostServices}
	if host.Addresses != nil {
		var err error
		if all, err = host.Addresses(); err != nil {
			e.at("services", "%v", err)
		}
		v.Addresses = slices.DeleteFunc(c.withoutVirtual(all), v.isOptional)
	}
	c.HostServices = nil
	c.VirtualIPs = append(c.VirtualIPs, v)
	return all
}

// isOptional reports whether the host has an address only by a local route, and no `listen` names it. Other programs add such routes for
// their own use, so such an address never makes a file invalid: the services take it only where FollowHost finds no conflict.
func (v *VirtualIP) isOptional(a VIPAddress) bool {
	return a.Interface == "" && !slices.ContainsFunc(v.Services, func(s Service) bool { return s.Listen == a.Address })
}

func (c *Config) withoutVirtual(all []VIPAddress) []VIPAddress {
	return slices.DeleteFunc(slices.Clone(all), func(a VIPAddress) bool { return c.vipOf(a.Address) != nil })
}

// Host returns the virtual IP of the top-level services, or nil.
func (c *Config) Host() *VirtualIP {
	if last := len(c.VirtualIPs) - 1; last >= 0 && c.VirtualIPs[last].IsHost {
		return &c.VirtualIPs[last]
	}
	return nil
}

// WithHost returns a copy of c in which the top-level services are those of v, which belongs to another copy of c.
func (c *Config) WithHost(v *VirtualIP) *Config {
	next := *c
	next.VirtualIPs = slices.Clone(c.VirtualIPs)
	host := next.Host()
	host.Addresses = v.Addresses
	host.Services = slices.Clone(host.Services)
	for i := range host.Services {
		host.Services[i].LeftToHost = v.Services[i].LeftToHost
	}
	return &next
}

// FollowHost returns the configuration for a host that now has the addresses in present, or c itself if they have not changed. c must
// have top-level services. If the data plane has no room for these addresses, it leaves out the optional ones, or else it fails.
func (c *Config) FollowHost(present []VIPAddress, host HostChecks) (*Config, error) {
	was := c.Host()
	now := *was
	now.Addresses = c.withoutVirtual(present)
	if !c.WithHost(&now).hasRoomForAddresses() {
		now.Addresses = slices.DeleteFunc(now.Addresses, was.isOptional)
	}
	if slices.Equal(now.Addresses, was.Addresses) {
		return c, nil
	}
	next := c.WithHost(&now)
	next.leaveToHost(was.Addresses, host)
	if !next.hasRoomForAddresses() {
		return nil, fmt.Errorf("the host has %d addresses, which is too many for the top-level services; give them a virtual IP", len(now.Addresses))
	}
	return next, nil
}

func (c *Config) hasRoomForAddresses() bool {
	d := c.demand()
	return d.addresses <= MaxAddresses && d.serviceBlocks <= MaxPortBlocks
}

// leaveToHost sets LeftToHost. Where a check would refuse the file, a running gateway leaves out only that address, because its clients
// need it at the others. The addresses in known have been examined before.
func (c *Config) leaveToHost(known []VIPAddress, host HostChecks) {
	v := c.Host()
	for i := range v.Services {
		s := &v.Services[i]
		was := s.LeftToHost
		s.LeftToHost = nil
		var left []netip.Addr
		for _, a := range v.Addresses {
			isKnown := slices.Contains(known, a)
			if isKnown && slices.Contains(was, a.Address) || !isKnown && s.selects(v, a.Address) && c.mustLeave(s, a, host) {
				left = append(left, a.Address)
			}
		}
		s.LeftToHost = left
	}
}

// mustLeave reports whether a top-level service would take the connections of a server, of another service or of the SSH server at an
// address of the host.
func (c *Config) mustLeave(s *Service, a VIPAddress, host HostChecks) bool {
	for v, other := range c.Services() {
		isServer := func(x Server) bool { return x.Address == a.Address && s.hasAnyPort(other.PortsOf(x)) }
		isRoutedThere := !v.IsHost && other.Listen == a.Address && s.hasAnyPort(other.Ports)
		if isRoutedThere || slices.ContainsFunc(other.Servers, isServer) {
			return true
		}
	}
	there := *s
	there.Listen = a.Address
	_, takesSSHD := host.findSSHD(&VirtualIP{IsHost: true, Addresses: []VIPAddress{a}}, &there)
	return takesSSHD
}

func (s *Service) hasAnyPort(ports []PortRange) bool {
	return slices.ContainsFunc(ports, func(r PortRange) bool { return slices.ContainsFunc(s.Ports, r.Overlaps) })
}

// findSSHD is FindSSHD, unless the operator has permitted the service to take that port.
func (h HostChecks) findSSHD(v *VirtualIP, s *Service) (at netip.AddrPort, found bool) {
	if h.FindSSHD == nil || s.Acknowledges(NoteHostSSHD) {
		return at, false
	}
	return h.FindSSHD(v, s)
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
	if !r.host.Interfaces {
		if len(all) > 0 {
			r.c.leaveToHost(nil, r.host)
		}
		return
	}
	for _, s := range all {
		isMissing := s.HasOneAddress() && len(s.Destinations(s.vip)) == 0
		if mayArrive := len(s.vip.Addresses) == 0 || bindsMissing(s.Listen); isMissing && !mayArrive {
			r.at(s.path+".listen", "%s is not an address of this host (see: ip address), nor of one of the servers; correct it, "+
				"or make it a virtual IP; if the host gets it later, set the sysctl ip_nonlocal_bind", s.Listen)
		}
		r.sparesSSHD(s)
	}
}

// bindsMissing reports whether the host lets programs listen at an address that it does not have, as is usual with keepalived.
func bindsMissing(a netip.Addr) bool {
	version := "ipv6"
	if a.Is4() {
		version = "ipv4"
	}
	value, _ := os.ReadFile("/proc/sys/net/" + version + "/ip_nonlocal_bind") // without the file, it does not
	return string(value) == "1\n"
}

// sparesSSHD refuses a service that would lock the operator out of this host.
func (r *ruleChecker) sparesSSHD(s serviceInFile) {
	if at, found := r.host.findSSHD(s.vip, s.Service); found {
		r.at(s.path+".ports", "the SSH server of this host listens at %s, and the service would intercept its connections, so you could lock yourself "+
			"out; move that server to another port or address; "+
			"if you have another way to log in, add acknowledge: [%s] to the service", at, NoteHostSSHD)
	}
}

// isLoop reports whether the legs to server x would loop back to a service at the host's own addresses.
func (v *VirtualIP) isLoop(s *Service, x Server) bool {
	return v.IsHost && v.has(x.Address) && slices.ContainsFunc(v.Services, func(other Service) bool {
		return slices.Contains(other.Destinations(v), x.Address) && other.hasAnyPort(s.PortsOf(x))
	})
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
