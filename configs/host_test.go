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

// withoutNetwork is a host that is still waiting for its DHCP lease.
var withoutNetwork = HostChecks{Interfaces: true, Addresses: func() ([]VIPAddress, error) { return nil, nil }}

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
		{atHost("ports: [21], listen: 0.0.0.0, " + two), "[10.9.0.1 10.8.0.1]", false},
		{atHost("ports: [7], listen: '::', " + two), "[fd09::1]", false},
		{atHost("ports: [7], listen: '::', " + answered(two) + "}, {name: b, ports: [7], listen: 0.0.0.0, legs: 1, " + two), "[fd09::1]", false},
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
	for _, c := range []struct {
		text string
		host HostChecks
		want string
	}{
		{atHost("ports: [22], legs: 1, " + two), dualStackHost, "f.yaml:1: services[0].ports: the SSH server of this host listens at 0.0.0.0:22"},
		{atHost("ports: [7], legs: 1, servers: [{name: here, address: 10.9.0.1}]"), dualStackHost, "would connect to itself"},
		{atHost("ports: [21], listen: 10.9.0.11, " + two), dualStackHost, "services[0].listen: is not possible with FTP"},
		{atHost("ports: [7], listen: 10.9.0.77, " + two), dualStackHost, "services[0].listen: 10.9.0.77 is not an address of this host"},
		{atHost("ports: [7], listen: '*:7', " + two), HostChecks{}, "services[0].listen: write 0.0.0.0 for all IPv4 addresses"},
		{atHost("ports: [7], listen: '::', source: client, " + two), withoutNetwork, "IP version"},
		{atHost("ports: [7], legs: 1, " + two + "}, {name: b, ports: [7], listen: '::', legs: 1, " + two), withoutNetwork, "7 overlaps 7"},
		{atHost("ports: [7], legs: 1, " + two + "}, {name: b, ports: [7], listen: 10.9.0.7, legs: 1, " + two), withoutNetwork, "7 overlaps 7"},
		{svcWith("listen: '::'"), HostChecks{}, "listen: virtual IP front has no address of this IP version"},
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

func TestFollowHost(t *testing.T) {
	present := []VIPAddress{{addr("10.9.0.1"), "eth0"}, {addr("10.9.0.11"), "eth0"}, {addr("fd09::1"), "eth0"}}
	const remote = "legs: 1, servers: [{name: s, address: 10.9.0.12}]"
	for keys, want := range map[string]string{
		"ports: [7], " + remote:                            "at 10.9.0.1, 10.9.0.11, fd09::1, and at each address that",
		"ports: [7], listen: 0.0.0.0, " + remote:           "at 10.9.0.1, 10.9.0.11, and at each IPv4 address that",
		"ports: [7], listen: '::', " + remote:              "at fd09::1, and at each IPv6 address that",
		"ports: [7], listen: 10.9.0.1, " + remote:          "at 10.9.0.1.",
		"ports: [7], listen: 10.9.0.2, " + remote:          "at no address yet, and at 10.9.0.2 when",
		"ports: [7], legs: 1, " + two:                      "at 10.9.0.1, fd09::1, and", // it would connect to itself at 10.9.0.11
		"ports: [22], " + remote:                           "at no address yet",
		"ports: [22], acknowledge: [host_sshd], " + remote: "at 10.9.0.1, 10.9.0.11, fd09::1, and",
	} {
		atBoot, err := Parse("f.yaml", []byte(atHost(keys)), withoutNetwork)
		if err != nil {
			t.Fatalf("%s: %v", keys, err)
		}
		later, err := atBoot.FollowHost(present, dualStackHost)
		if err != nil {
			t.Fatalf("%s: %v", keys, err)
		}
		if got := later.Service("app").DescribeAddresses(later.Host()); !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", keys, got, want)
		}
		equal(t, "the older configuration: "+keys, len(atBoot.Service("app").Destinations(atBoot.Host())), 0)
		if same, _ := later.FollowHost(present, dualStackHost); same != later {
			t.Errorf("%s: the same addresses count as a change", keys)
		}
	}
}

func TestFollowHostWithTooManyAddresses(t *testing.T) {
	var present []VIPAddress
	for a := addr("10.20.0.1"); len(present) <= MaxAddresses; a = a.Next() {
		present = append(present, VIPAddress{a, "eth0"})
	}
	_, err := parse(t, atHost("ports: [7], "+two)).FollowHost(present, HostChecks{})
	if err == nil || !strings.Contains(err.Error(), "too many") {
		t.Errorf("got %v", err)
	}
}

// Other programs have their own uses for local routes, so a conflict at such an address only keeps the service away from it.
func TestLocalRoutesNeverRefuseAFile(t *testing.T) {
	withRoutes := func(count int) HostChecks {
		present := []VIPAddress{{addr("10.9.0.1"), "eth0"}}
		for a := addr("10.20.0.1"); len(present) <= count; a = a.Next() {
			present = append(present, VIPAddress{Address: a})
		}
		return HostChecks{Interfaces: true, Addresses: func() ([]VIPAddress, error) { return present, nil }}
	}
	const service = "ports: [7], legs: 1, servers: [{name: s, address: 10.9.0.12}]"
	routedThere := "virtual_ips: [{name: front, addresses: [{address: 10.8.0.1, interface: lo}], " +
		"services: [{name: web, listen: 10.20.0.1, " + service + "}]}]"
	for _, c := range []struct {
		text   string
		routes int
		want   string
	}{
		{atHost(service), 2, "[10.9.0.1 10.20.0.1 10.20.0.2]"},
		{atHost(service), MaxAddresses, "[10.9.0.1]"},
		{atHost("listen: 10.20.0.7, " + service), MaxAddresses, "[10.20.0.7]"},
		{atHost("ports: [7], legs: 1, servers: [{name: s, address: 10.20.0.1}]"), 2, "[10.9.0.1 10.20.0.2]"},
		{atHost(service) + routedThere, 2, "[10.9.0.1 10.20.0.2]"},
	} {
		cfg, err := Parse("f.yaml", []byte(c.text), withRoutes(c.routes))
		if err != nil {
			t.Fatalf("%v\nin\n%s", err, c.text)
		}
		equal(t, c.text, fmt.Sprint(cfg.Service("app").Destinations(cfg.Host())), c.want)
	}
}
