package doctor

import (
	"errors"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/configs"
)

// TestLinks checks that the examined interfaces are those of the virtual IPs and those towards the servers,
// each once, without lo.
func TestLinks(t *testing.T) {
	in(t, func() error {
		if err := ip("addr add 10.8.0.1/24 dev peer"); err != nil {
			return err
		}
		cfg := example(t)
		expectLinks(t, cfg, "eth0")
		service(cfg).Servers[0].Address = netip.MustParseAddr("10.8.0.11")
		expectLinks(t, cfg, "eth0", "peer")
		service(cfg).Servers[1].Address = netip.MustParseAddr("127.0.0.5") // on this host
		expectLinks(t, cfg, "eth0", "peer")
		service(cfg).Servers[0].Address = netip.MustParseAddr("192.0.2.1") // no route
		expectLinks(t, cfg, "eth0")
		expectLinks(t, nil, "peer", "eth0")
		if err := ip("link set peer down"); err != nil {
			return err
		}
		expectLinks(t, nil, "eth0")
		return nil
	})
}

func expectLinks(t *testing.T, cfg *configs.Config, want ...string) {
	t.Helper()
	if got := newCheckInput(cfg, "/proc/sys").links; !slices.Equal(got, want) {
		t.Errorf("links %v, want %v", got, want)
	}
}

// TestNoARPForIPv6 checks that ARP settings are not checked without IPv4 virtual IPs.
func TestNoARPForIPv6(t *testing.T) {
	cfg := example(t)
	cfg.VirtualIPs[0].Addresses = cfg.VirtualIPs[0].Addresses[1:]
	h := &checkInput{cfg: cfg, links: []string{"eth0"}, procSys: sysctls(t, map[string]string{"net/ipv4/conf/all/arp_ignore": "1"})}
	if got := arpIgnore(h); got != nil {
		t.Errorf("got %v", got)
	}
}

func TestRouterFor(t *testing.T) {
	cfg := example(t)
	h := &checkInput{cfg: cfg}
	expect := func(name, want string) {
		t.Helper()
		for _, family := range []int{unix.AF_INET, unix.AF_INET6} {
			if got := h.routedService(family); got != want {
				t.Errorf("%s: %q", name, got)
			}
		}
	}
	expect("by virtual IP, source: vip", "")
	service(cfg).Source = configs.SourceClient
	expect("source: client", "service web with source: client")
	service(cfg).Listen = netip.MustParseAddr("10.7.0.5")
	expect("routed", "service web with a routed address")
}

func TestFindingForm(t *testing.T) {
	for want, f := range map[string]finding{
		"ok   5 is fine":       ok("%d is fine", 5),
		"warn 6 is odd: do it": warn("do it", "%d is odd", 6),
		"FAIL 7 is bad: do it": fail("do it", "%d is bad", 7),
	} {
		if got := f.String(); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

// TestCheckDirectory checks existing and missing directories, and that the check changes nothing.
func TestCheckDirectory(t *testing.T) {
	dir := t.TempDir()
	file := dir + "/file"
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for at, want := range map[string]severity{
		dir: levelOK, dir + "/a/b/c": levelOK, file: levelFail, file + "/x": levelFail, "/proc/self/x": levelFail,
	} {
		if got := checkDirectory("node.run_dir", at); got.level != want || !strings.Contains(got.what, "node.run_dir "+at) {
			t.Errorf("%s: %v", at, got)
		}
	}
	if left, err := os.ReadDir(dir); len(left) != 1 || err != nil {
		t.Errorf("left: %v, %v", left, err)
	}
	if _, err := os.Stat(dir + "/a"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a directory was made: %v", err)
	}
}

// TestListenersThatAreNotTCP checks that Unix sockets and empty addresses are skipped.
func TestListenersThatAreNotTCP(t *testing.T) {
	cfg := example(t)
	cfg.Admin.Listen, cfg.Admin.Metrics = "/run/sttcp/a:b/admin.sock", ""
	if got := tcpListeners(&checkInput{cfg: cfg}); got != nil {
		t.Errorf("got %v", got)
	}
	cfg.Admin.Listen = "127.0.0.1:0"
	if got := tcpListeners(&checkInput{cfg: cfg}); len(got) != 1 || got[0].level != levelOK {
		t.Errorf("got %v", got)
	}
	cfg.Admin.Listen = "192.0.2.1:9780" // no host has this address
	if got := tcpListeners(&checkInput{cfg: cfg}); len(got) != 1 || got[0].level != levelFail {
		t.Errorf("got %v", got)
	}
}

// TestWithoutConfiguration checks that checks of configured objects return nothing without a
// configuration, while checks of the host still run.
func TestWithoutConfiguration(t *testing.T) {
	h := &checkInput{procSys: t.TempDir()}
	for name, c := range map[string]checkFunc{
		"interfaces": interfaces, "ipv6Enabled": ipv6Enabled, "serverRoutes": serverRoutes, "forwarding": forwarding,
		"directories": directories, "tcpListeners": tcpListeners, "foreignListeners": foreignListeners,
	} {
		if got := c(h); got != nil {
			t.Errorf("%s: %v", name, got)
		}
	}
	for name, c := range map[string]checkFunc{"rpFilter": rpFilter, "arpIgnore": arpIgnore} {
		if got := c(h); len(got) != 1 || got[0].level != levelOK {
			t.Errorf("%s: %v", name, got)
		}
	}
}
