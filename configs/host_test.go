package configs

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
)

// dualStackHost is a host whose SSH server listens at port 22 of all its addresses.
var dualStackHost = HostChecks{
	Interfaces: true,
	Addresses: func() ([]VIPAddress, error) {
		return []VIPAddress{{addr("10.9.0.1"), "eth0"}, {addr("10.8.0.1"), "eth1"}, {addr("fd09::1"), "eth0"}}, nil
	},
	FindSSHD: func(_ *VirtualIP, s *Service) (netip.AddrPort, bool) {
		return netip.MustParseAddrPort("0.0.0.0:22"), s.HasPort(22)
	},
}

// atHost returns a file with one top-level service.
func atHost(keys string) string { return "services: [{name: app, " + answered(keys) + "}]\n" }

func TestServicesAtTheHostsAddresses(t *testing.T) {
	const all = "[10.9.0.1 10.8.0.1 fd09::1]"
	otherVIP := "virtual_ips: [{name: front, addresses: [{address: 10.8.0.1, interface: lo}], services: [{name: web, ports: [7], " + answered(two) + "}]}]"
	for _, c := range []struct {
		text, destinations string
		isRouted           bool
	}{
		{atHost("ports: [7], " + two), all, false},
		{atHost("ports: [21], listen: 10.8.0.1, " + two), "[10.8.0.1]", false},
		{atHost("ports: [7], listen: 10.9.0.11, " + two), "[10.9.0.11]", true},
		{atHost("ports: [7], source: client, " + two), "[10.9.0.1 10.8.0.1]", false},
		{atHost("ports: [22], legs: 1, acknowledge: [host_sshd], " + two), all, false},
		{atHost("ports: [7], legs: 1, servers: [{name: here, address: 10.9.0.1, port: 8}]"), all, false},
		{atHost("ports: [7], legs: 1, listen: 10.8.0.1, servers: [{name: here, address: 10.9.0.1}]"), "[10.8.0.1]", false},
		{atHost("ports: [7], "+two) + otherVIP, "[10.9.0.1 fd09::1]", false},
	} {
		parse(t, c.text) // commands such as sttcp status do not ask the host
		cfg, err := Parse("f.yaml", []byte(c.text), dualStackHost)
		if err != nil {
			t.Errorf("%v\nin\n%s", err, c.text)
			continue
		}
		v, s := &cfg.VirtualIPs[len(cfg.VirtualIPs)-1], cfg.Service("app")
		equal(t, c.text, fmt.Sprint(s.Destinations(v)), c.destinations)
		equal(t, "is routed: "+c.text, s.IsRouted(v), c.isRouted)
		equal(t, "virtual addresses: "+c.text, len(cfg.VirtualAddresses()), len(cfg.VirtualIPs)-1)
		equal(t, "name", cfg.Node.Name, defaultNodeName())
	}
}

func TestMistakesAtTheHostsAddresses(t *testing.T) {
	withoutNetwork := HostChecks{Interfaces: true, Addresses: func() ([]VIPAddress, error) { return nil, nil }}
	for _, c := range []struct {
		text string
		host HostChecks
		want string
	}{
		{atHost("ports: [22], legs: 1, " + two), dualStackHost, "f.yaml:1: services[0].ports: the SSH server of this host listens at 0.0.0.0:22"},
		{atHost("ports: [7], legs: 1, servers: [{name: here, address: 10.9.0.1}]"), dualStackHost, "would connect to itself"},
		{atHost("ports: [21], listen: 10.9.0.11, " + two), dualStackHost, "services[0].listen: is not possible with FTP"},
		{atHost("ports: [7], listen: 10.9.0.77, " + two), dualStackHost, "services[0].listen: 10.9.0.77 is not an address of this host"},
		{atHost("ports: [7], listen: '*:7', " + two), HostChecks{}, "services[0].listen: remove the key"},
		{atHost("ports: [7], " + two), withoutNetwork, "services[0]: this host has no address"},
		{atHost("ports: [7], "+two) + "node: {name: g1}\n" + clust, HostChecks{}, "move the services below it: virtual_ips: ["},
		{atHost("ports: [7], "+two) + sub("front", "host"), HostChecks{}, "virtual_ips[0].name: host is the name for the top-level services"},
		{atHost("ports: [7], legs: 1, " + two + "}, {name: b, ports: [7], legs: 1, " + two), HostChecks{}, "services[1].ports[0]: 7 overlaps 7"},
		{atHost("ports: [7], legs: 1, " + two + "}, {name: b, ports: [7], listen: 10.9.0.1, legs: 1, " + two), dualStackHost, "services[1].ports[0]: 7 overlaps 7"},
		{sub("node: {name: g1}\n", clust), HostChecks{}, "node.name: is missing"},
	} {
		if _, err := Parse("f.yaml", []byte(c.text), c.host); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want %q for\n%s", err, c.want, c.text)
		}
	}
}
