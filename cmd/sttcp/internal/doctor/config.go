package doctor

import (
	"cmp"
	"errors"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/takeover/hostnet"
	"sttcp/takeover/vip"
)

// config returns the configuration, or an empty one.
func (ci *checkInput) config() *configs.Config { return cmp.Or(ci.cfg, &configs.Config{}) }

// addresses returns the addresses of all virtual IPs, with the interfaces on which their packets arrive.
func (ci *checkInput) addresses() []vip.Addr {
	all := slices.Clone(ci.movingAddresses())
	for _, v := range ci.config().VirtualIPs {
		for _, a := range v.Addresses {
			if v.Spread {
				all = append(all, vip.Addr(a))
			}
		}
	}
	return all
}

// hostAddresses returns the addresses of the host's interfaces at which a service accepts clients.
func (ci *checkInput) hostAddresses() (all []vip.Addr) {
	for _, v := range ci.config().VirtualIPs {
		for _, a := range v.Addresses {
			servesIt := func(s configs.Service) bool { return slices.Contains(s.Destinations(&v), a.Address) }
			if v.IsHost && a.Interface != "" && slices.ContainsFunc(v.Services, servesIt) {
				all = append(all, vip.Addr(a))
			}
		}
	}
	return all
}

// movingAddresses returns the addresses that only the active gateway has. Unlike the shared addresses of spread, they need
// ARP.
func (ci *checkInput) movingAddresses() []vip.Addr {
	if ci.moving == nil { // cached, because AddrsOf lists all addresses of the host
		ci.moving = vip.AddrsOf(ci.config().Shards()...)
	}
	return ci.moving
}

type server struct {
	configs.Server
	service *configs.Service
	vip     *configs.VirtualIP
}

func (s server) String() string { return "server " + s.Name + " of service " + s.service.Name }

// servers returns the servers that have an address.
func (ci *checkInput) servers() []server {
	return slices.DeleteFunc(ci.allServers(), func(s server) bool { return !s.Address.IsValid() })
}

func (ci *checkInput) allServers() (out []server) {
	for v, s := range ci.config().Services() {
		for _, x := range s.Servers {
			out = append(out, server{x, s, v})
		}
	}
	return out
}

// hostNames checks the servers that the configuration specifies by host name.
func hostNames(h *checkInput) (out []finding) {
	for _, s := range h.allServers() {
		usesSameName := func(other configs.Server) bool { return other.Host == s.Host && other.Address.IsValid() }
		switch {
		case !s.Address.IsValid() && s.IsReplica && slices.ContainsFunc(s.service.Servers, usesSameName):
			out = append(out, ok("%s is waiting for another address of %s", s, s.Host))
		case !s.Address.IsValid():
			out = append(out, fail("getent ahosts "+s.Host+" must list an address of the virtual IP's version that no other server has; "+
				"if it does, a search domain may fail, so write the full name with a dot at its end",
				"%s: %s has no usable address", s, s.Host))
		case s.HostName() != "":
			out = append(out, ok("%s: %s has the address %s", s, s.Host, s.Address))
		}
	}
	return out
}

// findLinks returns the interfaces of the virtual IPs and those towards the servers, without lo.
// Without a configuration it returns all interfaces that are up.
func (ci *checkInput) findLinks() []string {
	var names []string
	if ci.cfg == nil {
		links, _ := hostnet.Links(&netlink.Handle{})
		for _, l := range links {
			if l.Attrs().Flags&net.FlagUp != 0 {
				names = append(names, l.Attrs().Name)
			}
		}
	}
	for _, a := range slices.Concat(ci.addresses(), ci.hostAddresses()) {
		names = append(names, a.Interface)
	}
	isRouted := map[netip.Addr]bool{}
	for _, s := range ci.servers() {
		if !isRouted[s.Address] {
			isRouted[s.Address] = true
			name, _ := outgoing(s.Address)
			names = append(names, name)
		}
	}
	var out []string
	for _, name := range names {
		if name != "" && name != "lo" && !slices.Contains(out, name) {
			out = append(out, name)
		}
	}
	return out
}

// outgoing returns the interface towards an address.
func outgoing(a netip.Addr) (string, error) {
	routes, err := netlink.RouteGet(a.Unmap().AsSlice())
	if err != nil {
		return "", err
	}
	if len(routes) == 0 {
		return "", errors.New("no route")
	}
	link, err := netlink.LinkByIndex(routes[0].LinkIndex)
	if err != nil {
		return "", err
	}
	return link.Attrs().Name, nil
}

// usesVIP reports whether a virtual IP has this address family. Without a configuration it returns true.
func (ci *checkInput) usesVIP(family int) bool {
	return ci.cfg == nil || slices.ContainsFunc(ci.addresses(), func(a vip.Addr) bool { return familyOf(a.Address) == family })
}

// familyOf returns the address family. IPv4-mapped IPv6 addresses are treated as IPv4.
func familyOf(a netip.Addr) int {
	if a.Unmap().Is4() {
		return unix.AF_INET
	}
	return unix.AF_INET6
}

// routedService describes a service whose clients or servers must use this host as their router, for use in a message. It
// returns "" if there is no such service.
func (ci *checkInput) routedService(family int) string {
	for _, s := range ci.servers() {
		switch {
		case familyOf(s.Address) != family:
		case s.service.IsRouted(s.vip):
			return "service " + s.service.Name + " with a routed address"
		case s.service.Source == configs.SourceClient:
			return "service " + s.service.Name + " with source: client"
		}
	}
	return ""
}
