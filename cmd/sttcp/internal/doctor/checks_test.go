package doctor

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"sttcp/configs"
	"sttcp/proxy/operator/status"
)

// sysctls creates a directory like /proc/sys with some keys.
func sysctls(t *testing.T, values map[string]string) string {
	t.Helper()
	root := t.TempDir()
	for key, value := range values {
		path := filepath.Join(root, key)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(value+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

// TestSysctlChecks checks how the values of `all` and of the interface are combined, and which key is
// reported.
func TestSysctlChecks(t *testing.T) {
	type keys = map[string]string
	for _, c := range []struct {
		check checkFunc
		keys  keys
		want  []string // a part of each expected line, in order
	}{
		{rpFilter, keys{}, []string{"ok   rp_filter"}},
		{rpFilter, keys{"net/ipv4/conf/all/rp_filter": "2", "net/ipv4/conf/eth0/rp_filter": "1"}, []string{"ok   rp_filter"}},
		{rpFilter, keys{"net/ipv4/conf/all/rp_filter": "0", "net/ipv4/conf/eth0/rp_filter": "1"},
			[]string{"warn rp_filter of eth0 is strict (net/ipv4/conf/eth0/rp_filter)"}},
		{rpFilter, keys{"net/ipv4/conf/all/rp_filter": "1", "net/ipv4/conf/eth0/rp_filter": "2"},
			[]string{"warn rp_filter of eth1.5 is strict (net/ipv4/conf/all/rp_filter)"}},
		{arpIgnore, keys{"net/ipv4/conf/all/arp_ignore": "0", "net/ipv4/conf/eth0/arp_ignore": "8"},
			[]string{"FAIL arp_ignore of eth0 is 8: the kernel would not answer ARP requests for the virtual IPs: sysctl -w net/ipv4/conf/eth0/arp_ignore=1"}},
		{arpIgnore, keys{}, []string{"ok   arp_ignore"}},
		{localPorts, keys{"net/ipv4/ip_local_port_range": "32768\t60999"}, []string{"ok   "}},
		{localPorts, keys{"net/ipv4/ip_local_port_range": "1024\t65535", "net/ipv4/ip_local_reserved_ports": "80,2048-32767"}, []string{"ok   "}},
		{localPorts, keys{"net/ipv4/ip_local_port_range": "10000\t30000"}, []string{`ip_local_port_range="32768 60999"`}},
		{forwarding, keys{}, nil}, // without a configuration, this host is not known to be a router
	} {
		h := &checkInput{procSys: sysctls(t, c.keys), links: []string{"eth0", "eth1.5"}}
		var lines []string
		for _, f := range c.check(h) {
			lines = append(lines, f.String())
		}
		if len(lines) != len(c.want) {
			t.Errorf("%v: got %q, want %q", c.keys, lines, c.want)
			continue
		}
		for i := range lines {
			if !strings.Contains(lines[i], c.want[i]) {
				t.Errorf("%v: got %q, want %q in it", c.keys, lines[i], c.want[i])
			}
		}
	}
}

func TestForwardingIsOn(t *testing.T) {
	cfg := example(t)
	service(cfg).Source = configs.SourceClient
	h := &checkInput{cfg: cfg, procSys: sysctls(t, map[string]string{"net/ipv4/ip_forward": "1", "net/ipv6/conf/all/forwarding": "1"})}
	if got := fmt.Sprint(forwarding(h)); !strings.Contains(got, "ok   IPv4 forwarding is on") {
		t.Error(got)
	}
	// With IPv4 servers only, IPv6 forwarding is not necessary.
	service(cfg).Servers = service(cfg).Servers[:1]
	h.procSys = sysctls(t, map[string]string{"net/ipv4/ip_forward": "1"})
	if got := fmt.Sprint(forwarding(h)); !strings.Contains(got, "ok   IPv4 forwarding is on") {
		t.Errorf("IPv4 servers only: %s", got)
	}
}

// TestOutageFails checks that a service without a working server is a FAIL, unless this host's firewall keeps the
// health checks from the servers.
func TestOutageFails(t *testing.T) {
	in(t, func() error {
		h := &checkInput{cfg: example(t)}
		levels := func(want string) {
			var got []severity
			for _, kind := range []status.FindingKind{status.Outage, status.NoHealthyServer, status.Unprotected} {
				got = append(got, h.levelOf(status.Finding{Kind: kind, Service: "web"}))
			}
			if fmt.Sprint(got) != want {
				t.Errorf("%v, want %s", got, want)
			}
		}
		levels("[FAIL FAIL warn]")
		err := exec.Command("nft", "add table ip f; add chain ip f out { type filter hook output priority 0; policy drop; }").Run()
		levels("[FAIL warn warn]")
		return err
	})
}
