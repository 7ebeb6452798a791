package doctor

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
)

// spreadExample is example with shared addresses on eth0, and these source addresses.
func spreadExample(t *testing.T, sources ...string) *configs.Config {
	cfg := example(t)
	cfg.Cluster = &configs.Cluster{Link: netip.MustParseAddrPort("0.0.0.0:7947")}
	v := &cfg.VirtualIPs[0]
	v.Spread = true
	v.Prefer = []string{"g1", "g2"}
	v.Addresses[0].Address = rig.Shared4
	v.Addresses[1].Address = rig.Shared6
	for _, source := range sources {
		v.SourceAddresses = append(v.SourceAddresses, netip.MustParsePrefix(source))
	}
	return cfg
}

// TestSpreadReport checks the report on a gateway that has only the second shard, and lacks the interface for its clients.
func TestSpreadReport(t *testing.T) {
	in(t, func() error {
		cfg := spreadExample(t, "10.9.0.102/31", "fd09::102/127")
		v := &cfg.VirtualIPs[0]
		v.Addresses[0].Interface = "eth7"
		v.Services = append(v.Services, configs.Service{Name: "manual", Rejoin: configs.RejoinManual})
		service(cfg).MaxConn = 30
		if err := ip("addr add 10.9.0.103/32 dev eth0"); err != nil {
			return err
		}
		out, _ := report(cfg)
		expect(t, out, "ok", "service web spreads over 2 shards")
		expect(t, out, "warn", "service web", "maxconn is a soft limit")
		expect(t, out, "warn", "service manual does not spread", "rejoin: manual")
		expect(t, out, "FAIL", "interface eth7 does not exist")
		expect(t, out, "ok", "fd06::100 do not go through a router")
		expect(t, out, "ok", "fd06::100 arrive on eth0, as the clients' own do")
		h := newCheckInput(cfg, "/proc/sys")
		if from := h.pathTo(h.servers()[0]).From; from.String() != "10.9.0.103" {
			t.Errorf("the checks come from %v, want this host's shard", from)
		}
		return nil
	})
}

// TestPassedAtHost has the shards on another interface than the clients.
func TestPassedAtHost(t *testing.T) {
	const rpfilter = " -t raw -A PREROUTING -j DROP -m rpfilter --invert"
	for command, level := range map[string]string{
		"sysctl -w net.ipv4.conf.eth0.rp_filter=2":                      "ok",
		"sysctl -w net.ipv4.conf.all.rp_filter=1":                       "FAIL",
		nft("filter", "prerouting", "fib saddr . iif oif missing drop"): "warn",
		nft("filter", "prerouting", "fib saddr oif missing drop"):       "ok",
		"iptables-nft" + rpfilter:                                       "warn",
		"iptables-legacy -w" + rpfilter:                                 "warn",
	} {
		in(t, func() error {
			cfg := spreadExample(t, "10.9.0.102/31")
			cfg.VirtualIPs[0].Addresses[0].Interface = "peer"
			if err := shell("sysctl -w net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.eth0.rp_filter=0; " + command); err != nil {
				return err
			}
			expect(t, command+"\n"+lines(passedAtHost(newCheckInput(cfg, "/proc/sys"))...), level, "10.6.0.100 arrive on eth0")
			return nil
		})
	}
}

// TestPassedAtRouters probes a real router between two gateways. A second one, g2, leads to the host "far".
func TestPassedAtRouters(t *testing.T) {
	defer func(prev time.Duration) { responseTime = prev }(responseTime)
	responseTime = 300 * time.Millisecond
	far := lab.Spec{Name: "far", Number: 7, Networks: []int{2}}
	l := labtest.New(t, lab.Options{Hosts: append(rig.Spread{Gateways: 2, Routed: true}.Hosts(), far)})
	router, g2 := l.Host("router"), l.Host("g2")
	labtest.Must(t, router.IP("route add 10.6.1.0/24 via 10.2.0.2\nroute add fd06::/64 via fd02::2"),
		g2.IP("addr add 10.6.1.0 dev lo\naddr add fd06::1:0 dev lo\nroute add 10.6.1.1 via 10.2.0.7"),
		l.Host("far").IP("addr add 10.6.1.1 dev lo"))
	cfg := spreadExample(t, "10.6.1.0/32", "fd06::1:0/128")
	reportAfter := func(atRouter string) (out string) {
		labtest.Must(t, router.Do(func() error { return shell(atRouter) }), l.Host("g1").Do(func() error {
			out = lines(passedAtRouters(newCheckInput(cfg, "/proc/sys"))...)
			return nil
		}))
		return out
	}

	out := reportAfter("sysctl -w net.ipv4.conf.all.rp_filter=2")
	expect(t, out, "ok", "router 10.1.0.254 forwards")
	expect(t, out, "ok", "router fd01::254 forwards")
	if strings.Contains(out, "warn") {
		t.Errorf("one router in loose mode causes a warning:\n%s", out)
	}

	out = reportAfter("sysctl -w net.ipv4.conf.all.rp_filter=1; " +
		nft("filter", "prerouting", "ip6 nexthdr tcp fib saddr . iif oif missing drop"))
	expect(t, out, "FAIL", "router 10.1.0.254 drops", "uRPF")
	expect(t, out, "FAIL", "router fd01::254 drops", "uRPF")

	cfg = spreadExample(t, "10.6.1.0/31")
	out = reportAfter("sysctl -w net.ipv4.conf.all.rp_filter=0; nft flush ruleset; " + nft("filter", "forward", "iif eth2 oif eth2 reject"))
	expect(t, out, "warn", "unknown", "router 10.1.0.254 did not return the probe")
	expect(t, out, "warn", "unknown", "shard 10.6.1.1", "more than one router away")
}
