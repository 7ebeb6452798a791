package doctor

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
)

func TestMain(m *testing.M) {
	responseTime = 20 * time.Millisecond // most tests have no servers that could answer
	os.Exit(m.Run())
}

// example returns a configuration that all checks apply to.
func example(t *testing.T) *configs.Config {
	t.Helper()
	server := func(name, addr string) configs.Server {
		return configs.Server{Name: name, Address: netip.MustParseAddr(addr), Check: true}
	}
	return &configs.Config{
		Node: configs.Node{Name: "g1", RunDir: filepath.Join(memory(t), "run", "sttcp"), StateDir: t.TempDir(),
			BPFDir: fmt.Sprintf("/sys/fs/bpf/sttcp-doctor-%d", os.Getpid())},
		Admin: configs.Admin{Listen: "admin.sock"},
		VirtualIPs: []configs.VirtualIP{{
			Name: "front",
			Addresses: []configs.VIPAddress{
				{Address: netip.MustParseAddr("10.9.0.100"), Interface: "eth0"},
				{Address: netip.MustParseAddr("fd09::100"), Interface: "eth0"},
			},
			Services: []configs.Service{{
				Name: "web", Ports: []configs.PortRange{{First: 80, Last: 80}}, Legs: 2,
				Servers: []configs.Server{server("s1", "10.9.0.11"), server("s2", "fd09::12")}, Source: configs.SourceVIP,
				Health: configs.Health{Timeout: 200 * time.Millisecond, ConnectTimeout: 200 * time.Millisecond},
			}},
		}},
	}
}

// memory returns a new directory on a tmpfs.
func memory(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("/dev/shm", "sttcp-doctor-*")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

func service(c *configs.Config) *configs.Service { return &c.VirtualIPs[0].Services[0] }

// in runs a test in a new network namespace with eth0 up. The thread of f ends afterwards, so f may change it.
func in(t *testing.T, f func() error) {
	t.Helper()
	gateway := labtest.EmptyHost(t)
	done := make(chan error)
	go func() {
		err := gateway.Enter()
		if err == nil {
			err = ip("link add eth0 type veth peer name peer", "link set peer up", "link set eth0 up",
				"addr add 10.9.0.1/24 dev eth0", "addr add fd09::1/64 dev eth0 nodad")
		}
		if err == nil {
			err = f()
		}
		done <- err
	}()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

func ip(commands ...string) error {
	for _, c := range commands {
		if out, err := exec.Command("ip", strings.Fields(c)...).CombinedOutput(); err != nil {
			return fmt.Errorf("ip %s: %w: %s", c, err, out)
		}
	}
	return nil
}

func write(key, value string) error {
	return os.WriteFile("/proc/sys/"+key, []byte(value), 0o644)
}

func report(cfg *configs.Config) (string, bool) {
	var out bytes.Buffer
	good := Run(context.Background(), cfg, "", &out)
	return out.String(), good
}

// expect checks that a line with this level contains all words.
func expect(t *testing.T, out, level string, words ...string) {
	t.Helper()
	for line := range strings.Lines(out) {
		rest, found := strings.CutPrefix(line, level)
		for _, w := range words {
			found = found && strings.Contains(rest, w)
		}
		if found {
			return
		}
	}
	t.Errorf("no %s line with all of %q in\n%s", level, words, out)
}

var lineForm = regexp.MustCompile(`^(ok   .+|(warn|FAIL) .+: .+)$`)

// TestGoodHost checks the format of the report on a host without problems, with and without a
// configuration, and that the checks leave no files.
func TestGoodHost(t *testing.T) {
	in(t, func() error {
		cfg := example(t)
		for _, c := range []*configs.Config{cfg, nil} {
			out, good := report(c)
			if !good || strings.Contains(out, "FAIL") {
				t.Errorf("not good:\n%s", out)
			}
			for line := range strings.Lines(out) {
				if !lineForm.MatchString(strings.TrimSuffix(line, "\n")) {
					t.Errorf("line %q has not the form", line)
				}
			}
		}
		if left, err := os.ReadDir(cfg.Node.StateDir); err != nil || len(left) > 0 {
			t.Errorf("left in the state directory: %v, %v", left, err)
		}
		for _, dir := range []string{cfg.Node.RunDir, cfg.Node.BPFDir} {
			if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
				t.Errorf("%s was made: %v", dir, err)
			}
		}
		return nil
	})
}

// badHosts contains changes that harm a host or its configuration, and the lines that must report them.
var badHosts = map[string]struct {
	harm func(*configs.Config) error
	want []string // the level, and words of the line
}{
	"rp_filter": {func(*configs.Config) error { return write("net/ipv4/conf/all/rp_filter", "1") },
		[]string{"warn", "rp_filter of eth0 is strict", "sysctl -w net/ipv4/conf/eth0/rp_filter=2"}},
	"arp_ignore": {func(*configs.Config) error { return write("net/ipv4/conf/all/arp_ignore", "8") },
		[]string{"FAIL", "arp_ignore", "sysctl -w net/ipv4/conf/all/arp_ignore=1"}},
	"arp_ignore in the subnet": {func(*configs.Config) error { return write("net/ipv4/conf/all/arp_ignore", "2") },
		[]string{"ok", "arp_ignore permits"}},
	"arp_ignore outside the subnet": {func(c *configs.Config) error {
		c.VirtualIPs[0].Addresses[0].Address = netip.MustParseAddr("10.8.0.100")
		return errors.Join(write("net/ipv4/conf/all/arp_ignore", "2"), ip("addr add 10.8.0.100/32 dev eth0"))
	}, []string{"FAIL", "arp_ignore of eth0 is 2", "sysctl -w net/ipv4/conf/all/arp_ignore=1"}},
	"wrong interface": {func(c *configs.Config) error { c.VirtualIPs[0].Addresses[0].Interface = "peer"; return nil },
		[]string{"warn", "10.9.0.100 is configured for peer", "interface: eth0"}},
	"port range": {func(*configs.Config) error {
		return errors.Join(write("net/ipv4/ip_local_port_range", "10000 65535"), write("net/ipv4/ip_local_reserved_ports", "8080,10000-32766"))
	}, []string{"warn", "ports of the data plane, 10000-32767", "sysctl -w net/ipv4/ip_local_reserved_ports=8080,10000-32766,2048-32767"}},
	"interface down": {func(*configs.Config) error { return ip("link set eth0 down") },
		[]string{"FAIL", "interface eth0 is down", "ip link set eth0 up"}},
	"no carrier": {func(*configs.Config) error { return ip("link set peer down") },
		[]string{"warn", "interface eth0 has no carrier"}},
	"no interface": {func(c *configs.Config) error { c.VirtualIPs[0].Addresses[0].Interface = "eth7"; return nil },
		[]string{"FAIL", "eth7", "virtual_ips[].addresses[].interface"}},
	"IPv6 off": {func(*configs.Config) error { return write("net/ipv6/conf/eth0/disable_ipv6", "1") },
		[]string{"FAIL", "IPv6 is disabled on eth0", "sysctl -w net/ipv6/conf/eth0/disable_ipv6=0"}},
	"no route": {func(c *configs.Config) error {
		service(c).Servers[0].Address = netip.MustParseAddr("192.0.2.1")
		return nil
	}, []string{"FAIL", "server s1 of service web: no route to 192.0.2.1", "ip route add 192.0.2.1"}},
	"unreachable": {func(*configs.Config) error { return ip("route add unreachable 10.9.0.11") },
		[]string{"FAIL", "no route to 10.9.0.11"}},
	"routed service": {func(c *configs.Config) error {
		service(c).Listen = netip.MustParseAddr("10.9.0.11")
		return nil
	}, []string{"warn", "IPv4 forwarding is off", "service web with a routed address", "sysctl -w net/ipv4/ip_forward=1"}},
	"source: client": {func(c *configs.Config) error { service(c).Source = configs.SourceClient; return nil },
		[]string{"warn", "IPv6 forwarding is off", "source: client", "sysctl -w net/ipv6/conf/all/forwarding=1"}},
	"directory": {func(c *configs.Config) error { c.Node.StateDir = "/proc/version/sttcp"; return nil },
		[]string{"FAIL", "node.state_dir /proc/version/sttcp cannot be written to"}},
}

// TestBadHosts checks that each problem is reported with its correction.
func TestBadHosts(t *testing.T) {
	for name, c := range badHosts {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			in(t, func() error {
				cfg := example(t)
				if err := c.harm(cfg); err != nil {
					return err
				}
				out, good := report(cfg)
				expect(t, out, c.want[0], c.want[1:]...)
				if good != !strings.Contains(out, "FAIL ") {
					t.Errorf("result %v of\n%s", good, out)
				}
				return nil
			})
		})
	}
}

func TestListeners(t *testing.T) {
	in(t, func() error {
		cfg := example(t)
		busy, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return err
		}
		defer busy.Close()
		cfg.Admin.Metrics = busy.Addr().String()
		out, _ := report(cfg)
		expect(t, out, "FAIL", "admin.metrics "+cfg.Admin.Metrics, "ss -ltnp")

		running, err := net.Listen("unix", filepath.Join(cfg.Node.StateDir, "a"))
		if err != nil {
			return err
		}
		defer running.Close()
		cfg.Admin.Listen = running.Addr().String()
		out, _ = report(cfg)
		expect(t, out, "FAIL", "admin.metrics "+cfg.Admin.Metrics, "ss -ltnp") // the gateway runs without metrics

		defer func(was time.Duration) { responseTime = was }(responseTime)
		responseTime = time.Second
		go http.Serve(busy, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "# TYPE sttcp_up gauge") }))
		expect(t, fmt.Sprintln(tcpListeners(&checkInput{cfg: cfg})[0]), "ok", "admin.metrics "+cfg.Admin.Metrics, "a gateway is running")
		responseTime = 20 * time.Millisecond

		if err := ip("addr add 10.9.0.100/32 dev lo"); err != nil {
			return err
		}
		for _, at := range []string{"10.9.0.100:80", "10.9.0.100:81", "10.9.0.1:80"} { // only the first one belongs to the service
			l, err := net.Listen("tcp", at)
			if err != nil {
				return err
			}
			defer l.Close()
		}
		out, _ = report(cfg)
		expect(t, out, "warn", "10.9.0.100:80", "service web", "ss -ltnp")
		if strings.Count(out, "another program listens on") != 1 {
			t.Errorf("a listener on another address or port is complained about:\n%s", out)
		}
		return nil
	})
}

// TestWitness checks that a witness needs no capabilities.
func TestWitness(t *testing.T) {
	cfg := example(t)
	cfg.Node.Role = configs.RoleWitness
	cfg.VirtualIPs[0].Addresses[0].Interface = "eth7" // only another node has it
	out, good := report(cfg)
	if !good || strings.Contains(out, "eth7") {
		t.Errorf("good %v:\n%s", good, out)
	}
	expect(t, out, "ok", "node.state_dir")
}

func TestRunEndsWithContext(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	var out bytes.Buffer
	if Run(ctx, nil, "", &out) || out.Len() > 0 {
		t.Errorf("result good, or output %q", out.String())
	}
}
