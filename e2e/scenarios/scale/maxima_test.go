package scale

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/cluster"
	"sttcp/cmd/admin"
	"sttcp/configs"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// The networks of the tests in this file. All hosts reach the virtual addresses on the LAN. s2 has all addresses of farmNetwork.
const (
	wideNetwork = "10.10.0.0/16"
	farmNetwork = "10.11.0.0/16"
	farmPort    = 7000 // both servers listen here
)

// wide returns the nth virtual address, and farm the nth address of s2.
func wide(n int) netip.Addr { return netip.AddrFrom4([4]byte{10, 10, byte(1 + n/256), byte(n)}) }

func farm(n int) netip.Addr { return netip.AddrFrom4([4]byte{10, 11, byte(1 + n/256), byte(n)}) }

// longName returns the nth of the longest names.
func longName(n int) string { return fmt.Sprintf("n%063d", n) }

// listOf returns a list of YAML with n items.
func listOf(n int, item func(i int) string) string {
	items := make([]string, n)
	for i := range items {
		items[i] = item(i)
	}
	return "[" + strings.Join(items, ",\n  ") + "]"
}

// wideVIP returns the nth virtual IP of a file in which each has the same number of addresses. keys has at least its services.
func wideVIP(n, addresses int, keys string) string {
	address := func(i int) string { return fmt.Sprintf("{address: %v, interface: eth0}", wide(n*addresses+i)) }
	return fmt.Sprintf("{name: %s, addresses: %s, %s}", longName(n), listOf(addresses, address), keys)
}

// farmService returns the nth service. keys has at least its servers.
func farmService(n int, ports any, keys string) string {
	return fmt.Sprintf("{name: %s, ports: [%v], health: {interval: 30s, timeout: 10s}, %s}", longName(n), ports, keys)
}

func farmServer(n int, keys string) string {
	return fmt.Sprintf("{name: %s, address: %v, port: %d, %s}", longName(n), farm(n), farmPort, keys)
}

// oneServer are the keys of a service with one server.
var oneServer = "legs: 1, servers: [" + farmServer(0, "") + "]"

// onlyLast returns the keys of a service whose last server gets all clients.
func onlyLast(servers int) string {
	return "legs: 1, servers: " + listOf(servers, func(i int) string { return farmServer(i, fmt.Sprint("weight: ", (i+1)/servers)) })
}

// oneVIP returns the list of virtual IPs with only one.
func oneVIP(services ...string) string {
	return "[" + wideVIP(0, 1, "services: ["+strings.Join(services, ",\n  ")+"]") + "]"
}

// newWideWorld returns a world with wideNetwork and farmNetwork. nodes are the hosts of a cluster besides g1.
func newWideWorld(t *testing.T, nodes ...string) *world.World {
	var more []lab.Spec
	for i, name := range nodes {
		more = append(more, lab.Spec{Name: name, Number: 30 + i, Networks: []int{lab.LAN}})
	}
	w := world.New(t, lab.Options{Hosts: more})
	for _, name := range slices.Concat(nodes, []string{"g1", "router", "s1", "s2"}) {
		w.Must(w.Lab.Host(name).IP("route add %s dev eth0", wideNetwork))
	}
	for _, name := range append(nodes, "g1") {
		w.Must(w.Lab.Host(name).IP("route add %s via %v", farmNetwork, w.Lab.Host("s2").Addr4()))
	}
	w.Must(w.Lab.Host("s2").IP("route add local %s dev lo", farmNetwork))
	w.Serve(world.TestServer(farmPort))
	return w
}

// withVIPs returns a configuration with a list of virtual IPs.
func withVIPs(list string, voters ...string) rig.Config {
	return rig.Config{Voters: voters, Extra: "virtual_ips: " + list}
}

// checkRefused checks that `sttcp check` refuses a configuration with a message.
func checkRefused(w *world.World, c rig.Config, message string) {
	w.Helper()
	file, err := c.Write(w.Lab.Host("g1"))
	w.Must(err)
	out, err := (&rig.Gateway{Process: &lab.Process{Host: w.Lab.Host("g1")}, File: file}).Command(w.Ctx, "check")
	if !strings.Contains(fmt.Sprint(out, err), message) || err == nil {
		w.Errorf("check must say %q, but says: %.500s %.500v", message, out, err)
	}
}

// maximum is a limit of the configuration.
type maximum struct {
	name    string
	most    int
	vips    func(n int) string // returns the list of virtual IPs with n items of this kind
	refusal string             // of one more
	isQuick bool               // it also runs without STTCP_FULL

	address, port int // where a client reaches the last item: the argument of wide, and the port, or 0 for 1000
}

func maxima(site rig.Site) []maximum {
	services := func(keys string) func(n int) string {
		return func(n int) string {
			return "[" + wideVIP(0, 1, "services: "+listOf(n, func(i int) string { return farmService(i, 1000+i, keys) })) + "]"
		}
	}
	oddPorts := func(n int) string {
		return strings.Trim(listOf(n, func(i int) string { return fmt.Sprint(2*i + 1) }), "[]")
	}
	onlyService := "services: [" + farmService(0, 1000, oneServer) + "]"
	return []maximum{{
		name: "services", most: configs.MaxServices, refusal: "1025 services, but a gateway can have 1024", port: 1000 + configs.MaxServices - 1,
		vips: services(onlyLast(2)),
	}, {
		name: "services with tls", most: configs.MaxServices, refusal: "1025 services", port: 1000 + configs.MaxServices - 1,
		vips: services(oneServer + ", " + site.Termination()),
	}, {
		name: "services with tls.servers", most: configs.MaxServices / 2, refusal: "1026 services", port: 1000 + configs.MaxServices/2 - 1,
		vips: services(strings.Replace(oneServer, fmt.Sprint(farmPort), "443", 1) + ", " + site.TerminationTo(site)),
	}, {
		name: "stateful services", most: configs.MaxStatefulServices, port: 1000 + configs.MaxStatefulServices - 1,
		refusal: "129 stateful services on one server, but a gateway can have 128",
		vips:    services("stateful: true, servers: [" + farmServer(0, "") + ", " + farmServer(1, "") + "]"),
	}, {
		name: "servers of a service", most: configs.MaxServiceServers, refusal: "257 servers; a service can have 256", isQuick: true,
		vips: func(n int) string { return oneVIP(farmService(0, 1000, onlyLast(n))) },
	}, {
		name: "servers", most: configs.MaxServers, refusal: "2049 servers in all services, but a gateway can have 2048", port: 1007,
		vips: func(n int) string {
			var all []string
			for i := 0; n > 0; i, n = i+1, n-configs.MaxServiceServers {
				all = append(all, farmService(i, 1000+i, onlyLast(min(n, configs.MaxServiceServers))))
			}
			return oneVIP(all...)
		},
	}, {
		name: "virtual IPs", most: configs.MaxVirtualIPs, refusal: "129 virtual IPs, but a gateway can have 128", address: configs.MaxVirtualIPs - 1,
		vips: func(n int) string {
			return listOf(n, func(i int) string { return wideVIP(i, 1, "services: ["+farmService(i, 1000, oneServer)+"]") })
		},
	}, {
		name: "addresses", most: configs.MaxAddresses, refusal: "1025 virtual, source and routed addresses", address: configs.MaxAddresses - 1,
		vips: func(n int) string { return "[" + wideVIP(0, n, onlyService) + "]" },
	}, {
		name: "source addresses", most: configs.MaxSourceAddresses, refusal: "more than 127 addresses",
		vips: func(n int) string {
			return "[" + wideVIP(0, 1, onlyService+", source_addresses: "+listOf(n, func(i int) string { return wide(1 + i).String() })) + "]"
		},
	}, {
		name: "ports of services", most: configs.MaxPortBlocks, refusal: "16385 ports at the addresses of all", port: 2*configs.MaxPortBlocks - 1,
		vips: func(n int) string { return oneVIP(farmService(0, oddPorts(n), "protocol: tcp, "+oneServer)) },
	}, {
		name: "ports of servers", most: configs.MaxPortBlocks / configs.MaxServiceServers, refusal: "16640 ports at all servers", port: 127,
		vips: func(n int) string {
			servers := strings.ReplaceAll(onlyLast(configs.MaxServiceServers), fmt.Sprintf("port: %d,", farmPort), "")
			return oneVIP(farmService(0, oddPorts(n), "protocol: tcp, "+servers))
		},
	}, {
		name: "a range of ports", most: 65535, refusal: "expected a port from 1 to 65535", port: 65535, isQuick: true,
		vips: func(n int) string { return oneVIP(farmService(0, fmt.Sprint("1-", n), oneServer)) },
	}, {
		name: "length of names", most: len(longName(0)), refusal: "a name of at most 64 letters", isQuick: true,
		vips: func(n int) string {
			return strings.ReplaceAll(oneVIP(farmService(0, 1000, oneServer)), longName(0), strings.Repeat("n", n))
		},
	}}
}

// TestMaxima runs a gateway at each limit of the configuration. It must serve a client at the last item, also through a reload,
// and `check` must refuse one more. Most limits need STTCP_FULL=1.
func TestMaxima(t *testing.T) {
	world.ParallelUnlessExhaustive(t)
	for i, m := range maxima(rig.Site{}) {
		if !m.isQuick && !labtest.Full() {
			continue
		}
		t.Run(m.name, func(t *testing.T) {
			w := newWideWorld(t)
			site, err := rig.NewSite(w.Lab, "site")
			w.Must(err)
			runAt(w, maxima(site)[i], site)
		})
	}
}

func runAt(w *world.World, m maximum, site rig.Site) {
	switch s2 := w.Lab.Host("s2"); m.name {
	case "ports of servers": // the first one for the checks
		_, err := rig.StartTestServer(w.Ctx, s2, 1, m.port)
		w.Must(err)
	case "services with tls.servers":
		relay := fmt.Sprintf("listen tls\n  %s\n  server s 127.0.0.1:%d\n", site.HAProxyBind(443), farmPort)
		_, err := rig.StartHAProxyWith(w.Ctx, s2, relay, []int{80}, s2)
		w.Must(err)
	}
	checkRefused(w, withVIPs(m.vips(m.most+1)), m.refusal)
	w.MustStart(withVIPs(m.vips(m.most)))
	dial := func() *rig.Conn {
		c := w.Dial(wide(m.address), cmp.Or(m.port, 1000))
		if strings.Contains(m.name, "tls") {
			w.Must(c.Encrypt(site))
		}
		w.Must(c.Ask("say hello", "hello"))
		return c
	}
	open := dial()
	w.Operate("reload")
	w.Must(open.Ask("say again", "again"))
	dial()
	if m.name == "source addresses" {
		w.Until("a leg from the last source address", func() error {
			dial()
			_, err := w.Lab.Host("s2").Run(w.Ctx, "sh", "-c", fmt.Sprintf("ss -Htn dst %v | grep .", wide(m.most)))
			return err
		})
	}
	w.CheckNoErrors()
}

// TestManyMasks has far more masks than anybody needs, because they have no limit. Only the last one covers the difference.
func TestManyMasks(t *testing.T) {
	t.Parallel()
	const masks = 1000
	list := listOf(masks, func(i int) string { return fmt.Sprintf(`'host%s=s\d'`, strings.Repeat("x", min(1, masks-1-i))) })
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(farmPort))
	keys := world.Stateful + "\ncompare: {mask: " + strings.ReplaceAll(list, "\n", "") + "}"
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "app", Ports: fmt.Sprint(farmPort), Extra: keys}}})
	c := w.Dial(lab.VIP4, farmPort)
	w.Must(c.Ask("name", "served by host=s1 today"), w.Servers["s1"].Kill(), c.Ask("name", "served by host=s2 today"))
}

// TestLargestClusters runs the most nodes with the most services and servers, spread over virtual IPs in two ways. As many virtual IPs
// as possible need a lease. A stateful connection to the last service must survive reloads, a switchover, and the loss of its primary.
func TestLargestClusters(t *testing.T) {
	if !labtest.Full() {
		t.Skip("needs STTCP_FULL=1")
	}
	for _, vips := range []int{1, configs.MaxVirtualIPs} {
		t.Run(fmt.Sprintf("%d virtual IPs", vips), func(t *testing.T) { largestCluster(t, vips) })
	}
}

func largestCluster(t *testing.T, vips int) {
	nodes := []string{"g1", "g2"}
	for len(nodes) < configs.MaxVoters {
		nodes = append(nodes, fmt.Sprint("w", len(nodes)))
	}
	w := newWideWorld(t, slices.Concat(nodes[1:], []string{"w0"})...)
	services, addresses := configs.MaxServices/vips, min(configs.MaxAddresses/vips, configs.MaxPortBlocks/configs.MaxServices)
	service := func(v, i int) string {
		n := v*services + i
		servers := farmServer(2*n, "") + ", " + farmServer(2*n+1, "")
		if n == configs.MaxServices-1 {
			servers = fmt.Sprintf("{name: s1, address: %v, port: %d}, %s", w.Lab.Host("s1").Addr4(), farmPort, farmServer(2*n, ""))
		}
		needsLease := v >= vips-configs.MaxLeases
		return farmService(n, 1000+i, fmt.Sprintf("legs: 2, stateful: %t, servers: [%s]", needsLease && i == services-1, servers))
	}
	list := listOf(vips, func(v int) string {
		prefer := fmt.Sprintf("prefer: [g1], preempt: %t", v < vips-1) // the last one must stay away after its switchover
		return wideVIP(v, addresses, prefer+", services: "+listOf(services, func(i int) string { return service(v, i) }))
	})
	checkRefused(w, withVIPs(list, append(nodes, "w0")...), "6 nodes, but a cluster can have 5")
	if vips > configs.MaxLeases {
		oneMore := strings.Replace(list, "stateful: false", "stateful: true", 1)
		checkRefused(w, withVIPs(oneMore, nodes...), "9 virtual IPs with a stateful service, but a cluster can have 8")
	}
	config := withVIPs(list, nodes...)
	config.Timing = "wan" // all nodes share one machine
	step := func(name string, do func()) {
		began := time.Now()
		do()
		t.Logf("%s: %v", name, time.Since(began).Round(time.Millisecond))
	}
	step("start", func() {
		w.Must(w.Launch(config, slices.Concat(nodes[2:], nodes[:1])...), w.Launch(config, "g2"))
		w.Must(w.Gateway.Until(w.Ctx, "g1 to have the last virtual IP", func(st admin.Status) error {
			if st.VirtualIPs[vips-1].Active == "g1" {
				return nil
			}
			_, err := w.Node("g2").Admin.Switchover(w.Ctx, admin.SwitchoverRequest{VIP: longName(vips - 1), To: "g1"})
			return cmp.Or(err, errors.New("it is moving"))
		}))
		w.Must(w.WaitUp(w.Ctx))
	})
	c := w.Dial(wide(vips*addresses-1), 1000+services-1)
	w.Must(c.SetDeadline(time.Time{}), c.Ask("say hello", "hello"))
	active, standby := w.Roles()
	step("reloads", func() {
		for _, w.Gateway = range []*rig.Gateway{standby, active} {
			w.Operate("reload")
			w.Must(c.Ask("say reloaded", "reloaded"))
			w.Roles()
		}
	})
	step("switchover", func() {
		w.Operate("switchover", longName(vips-1))
		w.Must(c.Ask("say moved", "moved"))
	})
	step("failover", func() { w.Must(w.Servers["s1"].Kill(), c.Ask("say alone", "alone")) })
	for _, w.Gateway = range w.Gateways {
		w.CheckNoErrors()
	}
}

// TestTakeoverOfManyVirtualIPs logs how much longer a takeover takes with 100 virtual IPs than with one. It should be at most twice as
// long. TestChecksShareServers in package cluster counts the connections.
func TestTakeoverOfManyVirtualIPs(t *testing.T) {
	if !labtest.Exhaustive() {
		t.Skip("a measurement; set STTCP_FULL=all")
	}
	const rounds, many = 3, 100
	for _, busy := range []int{0, 2} {
		times := map[int][]time.Duration{}
		for _, vips := range slices.Repeat([]int{1, many}, rounds) {
			t.Run(fmt.Sprintf("%d beside %d", vips, busy), func(t *testing.T) { times[vips] = append(times[vips], takeoverTime(t, vips, busy)) })
		}
		if len(times[1]) < rounds || len(times[many]) < rounds {
			continue
		}
		slices.Sort(times[1])
		slices.Sort(times[many])
		t.Logf("beside %d busy processes: %v with one virtual IP, %v with %d; the ratio of the medians is %.2f",
			busy, times[1], times[many], many, float64(times[many][rounds/2])/float64(times[1][rounds/2]))
	}
}

// takeoverTime returns the time from the active gateway's loss until the other one has all addresses.
func takeoverTime(t *testing.T, vips, busy int) time.Duration {
	w := newWideWorld(t, "g2")
	list := listOf(vips, func(i int) string { return wideVIP(i, 1, "services: ["+farmService(i, 1000, onlyLast(2))+"]") })
	w.Must(w.Start(w.Ctx, withVIPs(list, "g1", "g2"), "g1"), w.Launch(withVIPs(list, "g1", "g2"), "g2"))
	active, standby := w.Roles()
	for range busy {
		_, err := w.Lab.Host(world.ClientHost).Start("busy", exec.Command("sh", "-c", "while :; do :; done"))
		w.Must(err)
	}
	_, err := active.Host.Isolate()
	began := time.Now()
	w.Must(err, active.Crash())
	w.Until("all addresses", func() error {
		if has := strings.Count(standby.Log(), cluster.LogTaken); has < vips {
			return fmt.Errorf("the standby has %d", has)
		}
		return nil
	})
	took := time.Since(began).Round(time.Millisecond)
	w.Must(w.Dial(wide(vips-1), 1000).Ask("say hello", "hello"))
	return took
}
