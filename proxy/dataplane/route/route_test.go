package route

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/dataplane/datapath"
)

// network has a front side, two rooms with routers, and routes with MTUs of their own.
const network = `link add front up type veth peer name roomA
link add roomB up mtu 1400 type veth peer name unused
link set roomA up
link set unused up
addr add 10.9.0.1/24 dev front
addr add 10.1.0.1/24 dev roomA
addr add 10.2.0.1/24 dev roomB
addr add fd02::1/64 dev roomB nodad
route add 10.11.0.0/16 via 10.1.0.254 mtu 1300
route add 10.11.0.0/16 via 10.1.0.253 metric 5
route add 10.11.1.0/24 via 10.1.0.254
route add 10.12.0.0/16 via 10.2.0.254 advmss 1000
route add default via fd02::fe mtu 1280`

func TestRead(t *testing.T) {
	h, at := labtest.EmptyHost(t), netip.MustParseAddr
	if err := h.IP(network); err != nil {
		t.Fatal(err)
	}
	servers := []struct {
		address, alone, clustered string // the server, and its source address without and with a cluster
		mss                       uint16
	}{
		{"10.1.0.11", "10.1.0.100", "10.1.0.100", 1460},
		{"10.2.0.11", "10.2.0.1", "10.9.0.100", 1360},
		{"10.11.0.11", "10.1.0.100", "10.1.0.100", 1260},
		{"10.12.0.11", "10.2.0.1", "10.9.0.100", 1000},
		{"fd02::11", "fd02::1", "fd02::1", 1340},
		{"10.9.0.1", "10.9.0.100", "10.9.0.100", 0},  // on this host
		{"10.99.0.1", "10.9.0.100", "10.9.0.100", 0}, // without a route
	}
	var service configs.Service
	for _, s := range servers {
		service.Servers = append(service.Servers, configs.Server{Address: at(s.address)})
	}
	vip := configs.VirtualIP{
		Addresses: []configs.VIPAddress{{Address: at("10.9.0.100"), Interface: "front"}, {Address: at("10.1.0.100"), Interface: "roomA"}},
		Services:  []configs.Service{service},
	}
	var table *Table
	err := h.Do(func() (err error) {
		table, err = Read(&configs.Config{VirtualIPs: []configs.VirtualIP{vip}}, &Table{})
		return err
	})
	if err != nil {
		t.Fatal(err)
	}

	if len(table.Needed) != 4 || len(table.Optional) != 1 {
		t.Errorf("the needed interfaces are %v, and the optional ones %v; only `unused` is optional", table.Needed, table.Optional)
	}
	inCluster := *table
	inCluster.clustered = true
	for _, want := range servers {
		got, server := want, at(want.address)
		got.alone, got.clustered = table.Source(&vip, server).String(), inCluster.Source(&vip, server).String()
		if got.mss = table.MSS(server); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
	var local, needRoute []string
	for _, s := range servers {
		if table.IsLocal(at(s.address)) {
			local = append(local, s.address)
		}
		if inCluster.NeedsRouteBack(&vip, at(s.address)) {
			needRoute = append(needRoute, s.address)
		}
		if table.NeedsRouteBack(&vip, at(s.address)) {
			t.Errorf("%s needs a route back without a cluster", s.address)
		}
	}
	if got := fmt.Sprint(local, needRoute); got != "[10.9.0.1] [10.2.0.11 10.12.0.11]" {
		t.Errorf("the local servers, and those that need a route back: %s", got)
	}
	for prefix, want := range map[string]datapath.Route{
		"10.11.0.0/16": {MTU: 1300}, "10.11.1.0/24": {}, "10.12.0.0/16": {MTU: 1040}, "::/0": {MTU: 1280}, "fd02::/64": {},
		"10.9.0.1/32": {IsLocal: true}, "fd02::1/128": {IsLocal: true},
	} {
		if got, ok := table.ForPlane[netip.MustParsePrefix(prefix)]; !ok || got != want {
			t.Errorf("%s: got %+v (%v), want %+v", prefix, got, ok, want)
		}
	}
	if _, ok := table.ForPlane[netip.MustParsePrefix("10.1.0.0/24")]; ok {
		t.Error("the data plane gets a route that changes nothing")
	}
}

// TestMostRoutes checks that too many routes hide only the MTUs of their own table and IP version, and only while they exist.
func TestMostRoutes(t *testing.T) {
	h := labtest.EmptyHost(t)
	commands := []string{"link set lo up", "route add fd01::/64 dev lo mtu 1300", "route add 192.0.2.0/24 dev lo table 100"}
	for i := range maxRoutes {
		commands = append(commands, fmt.Sprintf("route add 10.%d.%d.0/24 dev lo mtu 1300", i/256, i%256))
	}
	table := &Table{}
	for i, step := range []struct {
		command string
		narrow  int
	}{
		{strings.Join(commands, "\n"), maxRoutes + 1},
		{"route add 192.0.2.0/24 dev lo", 1},
		{"route del 192.0.2.0/24 dev lo", maxRoutes + 1},
	} {
		labtest.Must(t, h.IP("%s", step.command), h.Do(func() (err error) {
			table, err = Read(&configs.Config{}, table)
			return err
		}))
		const loopbackAddresses = 2
		if got := len(table.ForPlane) - loopbackAddresses; got != step.narrow {
			t.Errorf("step %d: the data plane gets %d routes, want %d", i, got, step.narrow)
		}
	}
}
