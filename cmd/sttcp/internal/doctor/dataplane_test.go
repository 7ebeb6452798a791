package doctor

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/takeover/vip"
)

// serve connects an empty host to eth0, and starts the example's servers there.
func serve(t *testing.T, servers *lab.Host) error {
	t.Helper()
	if err := ip("link set peer netns " + servers.Namespace); err != nil {
		return err
	}
	if err := servers.IP("link set peer up\naddr add 10.9.0.11/24 dev peer\naddr add fd09::12/64 dev peer nodad"); err != nil {
		return err
	}
	return servers.Do(func() error {
		listener, err := net.Listen("tcp", "[::]:80")
		if err == nil {
			t.Cleanup(func() { _ = listener.Close() })
		}
		return err
	})
}

// TestPlaneOfAGoodHost checks that a host without problems gets only ok lines.
func TestPlaneOfAGoodHost(t *testing.T) {
	defer func(was time.Duration) { responseTime = was }(responseTime)
	servers := labtest.EmptyHost(t)
	in(t, func() error {
		responseTime = time.Second
		if err := serve(t, servers); err != nil {
			return err
		}
		cfg := example(t)
		out, good := report(cfg)
		if !good || strings.Contains(out, "warn") {
			t.Errorf("not good:\n%s", out)
		}
		expect(t, out, "ok", "the data plane loads")
		expect(t, out, "ok", "server s2 of service web replies at [fd09::12]:80")
		expect(t, out, "ok", "node.bpf_dir /sys/fs/bpf", "bpffs")
		expect(t, out, "ok", "the data plane reaches virtual IPs and servers")
		return nil
	})
}

func TestPlaneOfAnotherHost(t *testing.T) {
	in(t, func() error {
		cfg := example(t)
		err := ip("addr add 10.9.0.11/32 dev lo", "link add br7 type bridge", "link set br7 up", "addr add fd08::1/64 dev br7 nodad")
		if err != nil {
			return err
		}
		cfg.VirtualIPs[0].Addresses[0].Interface = "br7"
		out, _ := report(cfg)
		expect(t, out, "warn", "server s2 of service web does not reply at [fd09::12]:80")
		return nil
	})
}

func TestNodesReply(t *testing.T) {
	defer func(was time.Duration) { responseTime = was }(responseTime)
	in(t, func() error {
		responseTime = time.Second
		rules := "add table inet f; add chain inet f in { type filter hook input priority 0; }; add rule inet f in tcp dport 7947 ip daddr 127.0.0.2 drop; " +
			"add rule inet f in ip daddr 127.0.0.3 drop"
		if err := exec.Command("nft", rules).Run(); err != nil {
			return err
		}
		key := t.TempDir() + "/key"
		if err := os.WriteFile(key, []byte("5d1c0e7b9a3f48e2b6c47f0a91d83e25"), 0o600); err != nil {
			return err
		}
		cfg := &configs.Config{Node: configs.Node{Name: "g1"}, Cluster: &configs.Cluster{
			SecretFile: key, Link: netip.MustParseAddrPort("0.0.0.0:7947"), Gossip: netip.MustParseAddrPort("0.0.0.0:7946"),
			Join: []string{"127.0.0.1:7946", "127.0.0.2:7946", "127.0.0.3:7946"},
		}}
		got := nodesReply(&checkInput{cfg: cfg})
		if len(got) != 3 || got[0].level != levelOK || got[1].level != levelFail ||
			!strings.HasPrefix(got[2].String(), "warn no reply from another node's cluster.link 127.0.0.3:7947") {
			t.Errorf("findings %v", got)
		}
		return nil
	})
}

// TestServerOfManyServices checks that a server's limit of ICMP errors does not look like a loss of large packets.
func TestServerOfManyServices(t *testing.T) {
	defer func(was time.Duration) { responseTime = was }(responseTime)
	responseTime = time.Second
	servers := labtest.EmptyHost(t)
	in(t, func() error {
		if err := serve(t, servers); err != nil {
			return err
		}
		cfg := example(t)
		s := service(cfg)
		s.Servers = slices.Repeat(s.Servers[:1], 8)
		if got := fmt.Sprint(serverAnswers(newCheckInput(cfg, "/proc/sys"))); strings.Contains(got, "are lost") {
			t.Error(got)
		}
		return nil
	})
}

// TestWhyNoReply checks that the report names the reason why a server does not reply.
func TestWhyNoReply(t *testing.T) {
	defer func(was time.Duration) { responseTime = was }(responseTime)
	servers := labtest.EmptyHost(t)
	in(t, func() error {
		responseTime = time.Second
		if err := serve(t, servers); err != nil {
			return err
		}
		cfg := example(t)
		s := service(cfg)
		s.Servers = s.Servers[:1]
		namespace := servers.Namespace
		for _, c := range []struct{ harm, port, want string }{
			{"true", "81", "connection refused"},
			{"true", "80", "[ok   server s1 of service web replies at 10.9.0.11:80]"},
			{"ip netns exec " + namespace + " sh -c \"nft add table t; nft add chain t i '{type filter hook input priority 0;}'; nft add rule t i meta length gt 1400 drop\"",
				"80", "packets of 1500 bytes to server s1 of service web are lost"},
			{"nft add table t; nft add chain t o '{type filter hook output priority 0;}'; nft add rule t o tcp dport 80 drop", "80", "this host's firewall drops packets to it"},
			{"nft delete table t; ip neigh replace 10.9.0.11 lladdr 02:00:00:00:00:99 dev eth0", "80", "static hardware address 02:00:00:00:00:99"},
			{"ip neigh del 10.9.0.11 dev eth0; ip -n " + namespace + " addr del 10.9.0.11/24 dev peer", "80", "no host has the address 10.9.0.11"},
		} {
			if out, err := exec.Command("sh", "-c", c.harm).CombinedOutput(); err != nil {
				return fmt.Errorf("%s: %w: %s", c.harm, err, out)
			}
			if _, err := fmt.Sscan(c.port, &s.Servers[0].Port); err != nil {
				return err
			}
			if got := fmt.Sprint(serverAnswers(newCheckInput(cfg, "/proc/sys"))); !strings.Contains(got, c.want) {
				t.Errorf("after %s: %s, want %s", c.harm, got, c.want)
			}
		}
		return nil
	})
}

func TestConntrackRoom(t *testing.T) {
	for count, want := range map[string]string{"100": "ok   connection tracking has room", "950": "FAIL connection tracking is full (950 of 1000)"} {
		h := &checkInput{procSys: sysctls(t, map[string]string{"net/netfilter/nf_conntrack_count": count, "net/netfilter/nf_conntrack_max": "1000"})}
		if got := conntrackRoom(h); len(got) != 1 || !strings.HasPrefix(got[0].String(), want) {
			t.Errorf("%s connections: %v, want %s", count, got, want)
		}
	}
}

// TestCapabilities checks that the four documented capabilities are enough, and that the report names a missing one.
func TestCapabilities(t *testing.T) {
	const four = 1<<unix.CAP_NET_ADMIN | 1<<unix.CAP_NET_RAW | 1<<unix.CAP_BPF | 1<<unix.CAP_PERFMON
	for caps, want := range map[uint64]string{
		four:                        "[ok ",
		four &^ (1 << unix.CAP_BPF): "[FAIL this process lacks CAP_BPF: ",
		1<<unix.CAP_SYS_ADMIN | 1<<unix.CAP_NET_ADMIN: "[FAIL this process lacks CAP_NET_RAW: ",
	} {
		in(t, func() error { // capabilities belong to the thread, which ends afterwards
			data := [2]unix.CapUserData{{Effective: uint32(caps), Permitted: uint32(caps)}, {Effective: uint32(caps >> 32), Permitted: uint32(caps >> 32)}}
			err := unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &data[0])
			if got := fmt.Sprint(planePrograms(nil)); !strings.HasPrefix(got, want) || strings.Contains(got, "the data plane loads") {
				t.Errorf("capabilities %#x: %s, want %s", caps, got, want)
			}
			return err
		})
	}
}

// TestNeighbours checks the problems that show in ARP and neighbour discovery.
func TestNeighbours(t *testing.T) {
	defer func(was time.Duration) { responseTime = was }(responseTime)
	servers := labtest.EmptyHost(t)
	in(t, func() error {
		responseTime = time.Second
		if err := serve(t, servers); err != nil {
			return err
		}
		cfg := example(t)
		if _, err := vip.Ensure([]vip.Addr{vip.Addr(cfg.VirtualIPs[0].Addresses[0])}); err != nil {
			return err
		}
		rules := "add table inet f; add chain inet f in { type filter hook input priority 0; }; add rule inet f in meta l4proto icmpv6 drop"
		if err := errors.Join(exec.Command("nft", rules).Run(), servers.IP("addr add 10.9.0.100/32 dev peer"),
			ip("route add default via 10.9.0.253")); err != nil {
			return err
		}
		out, _ := report(cfg)
		expect(t, out, "FAIL", "another host has virtual IP 10.9.0.100")
		expect(t, out, "warn", "default router 10.9.0.253 does not reply")
		expect(t, out, "warn", "server s2", "this host's firewall drops neighbour discovery", "icmpv6")
		if err := ip("route replace default via 10.9.0.11"); err != nil {
			return err
		}
		if got := routers(newCheckInput(cfg, "/proc/sys")); got != nil {
			t.Errorf("the router replies, but: %v", got)
		}
		return nil
	})
}
