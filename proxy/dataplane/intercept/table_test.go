package intercept

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/configs"
	netlab "sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
)

// The program `steer` is not loaded in these tests, so only TPROXY can lead a SYN to the listening sockets.

func to(address string, first, last uint16) Destination {
	return Destination{Address: netip.MustParseAddr(address), Ports: configs.PortRange{First: first, Last: last}}
}

var (
	virtualDestinations = []Destination{to("10.9.0.1", 80, 80), to("10.9.0.1", 30000, 30999), to("10.9.0.1", 30000, 30999), to("fd09::1", 80, 82)}
	routedDestinations  = []Destination{to("10.7.0.7", 21, 21), to("fd07::7", 21, 21)}
)

// tableLab is a lab whose gateway intercepts the destinations above.
type tableLab struct {
	lab
	*Interceptor
	filter counter
}

func newTableLab(t *testing.T) tableLab {
	t.Helper()
	l := tableLab{lab: newLab(t), filter: newCounter(t)}
	l.Interceptor = l.open(t, l.filter)
	run(t, "ip -n "+l.client+" route add 10.7.0.0/24 via 10.9.0.1")
	run(t, "ip -n "+l.client+" route add fd07::/64 via fd09::1")
	l.set(t, virtualDestinations, routedDestinations)
	return l
}

func (l tableLab) set(t *testing.T, virtual, routed []Destination) {
	t.Helper()
	in(t, l.gateway, func() error {
		_, err := Route(routed)
		return errors.Join(err, l.SetDestinations(virtual, routed))
	})
}

func (l tableLab) nft(t *testing.T, command string) string {
	t.Helper()
	return run(t, "ip netns exec "+l.gateway+" nft "+command)
}

// intercepts sends a SYN from the client. It returns true if a listening socket gets it, and false if a host refuses it.
func (l tableLab) intercepts(t *testing.T, destination string) bool {
	t.Helper()
	at := netip.MustParseAddrPort(destination)
	family, address := unix.AF_INET6, unix.Sockaddr(&unix.SockaddrInet6{Addr: at.Addr().As16(), Port: int(at.Port())})
	if at.Addr().Is4() {
		family, address = unix.AF_INET, &unix.SockaddrInet4{Addr: at.Addr().As4(), Port: int(at.Port())}
	}
	l.filter.count(t) // forget repetitions of earlier SYNs
	var fd int
	in(t, l.client, func() (err error) {
		if fd, err = unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0); err != nil {
			return err
		}
		return unless(unix.Connect(fd, address), unix.EINPROGRESS)
	})
	defer unix.Close(fd)
	for limit := time.Now().Add(20 * time.Second); time.Now().Before(limit); {
		ended, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}}, 5)
		if ended > 0 {
			return false
		}
		var packets uint64 // count would reset the counter, and could lose a SYN that arrives at that moment
		if err := l.filter.packets.Lookup(uint32(0), &packets); err != nil {
			t.Fatal(err)
		}
		if packets > 0 {
			return true
		}
	}
	t.Fatalf("the SYN to %s is lost", destination)
	return false
}

func (l tableLab) expect(t *testing.T, want bool, destinations ...string) {
	t.Helper()
	for _, d := range destinations {
		if got := l.intercepts(t, d); got != want {
			t.Errorf("%s is intercepted: %v, want %v", d, got, want)
		}
	}
}

// counted returns the sum of the rules' counters.
func (l tableLab) counted(t *testing.T) (sum int) {
	t.Helper()
	for _, m := range regexp.MustCompile(`tproxy .* counter packets (\d+)`).FindAllStringSubmatch(l.nft(t, "list ruleset"), -1) {
		n, _ := strconv.Atoi(m[1])
		sum += n
	}
	return sum
}

// timeouts returns the remaining seconds of the conntrack entries for a destination port.
func (l tableLab) timeouts(t *testing.T, port uint16) (seconds []uint32) {
	t.Helper()
	in(t, l.gateway, func() error {
		flows, err := netlink.ConntrackTableList(netlink.ConntrackTable, unix.AF_UNSPEC)
		for _, f := range flows {
			if f.Forward.DstPort == port {
				seconds = append(seconds, f.TimeOut)
			}
		}
		return err
	})
	return seconds
}

func TestTPROXY(t *testing.T) {
	l := newTableLab(t)
	services := []string{"10.9.0.1:80", "10.9.0.1:30000", "10.9.0.1:30999", "[fd09::1]:80", "[fd09::1]:82", "10.7.0.7:21", "[fd07::7]:21"}
	l.expect(t, true, services...)
	l.expect(t, false, "10.9.0.1:81", "10.9.0.1:31000", "10.9.0.1:21", "[fd09::1]:83")
	if n := l.counted(t); n < len(services) {
		t.Errorf("the rules have counted %d SYNs, want %d", n, len(services))
	}
	in(t, l.gateway, func() error {
		chains, err := RefusingChains()
		if len(chains) > 0 {
			t.Errorf("the gateway's own table is blamed: %q", chains)
		}
		return err
	})
	l.set(t, virtualDestinations, routedDestinations)
	if l.counted(t) == 0 {
		t.Error("the same destinations have replaced the rules and their counters")
	}
	l.set(t, []Destination{to("10.9.0.1", 81, 81)}, nil)
	l.expect(t, true, "10.9.0.1:81")
	l.expect(t, false, "10.9.0.1:80", "[fd09::1]:80")
	in(t, l.gateway, func() error { return remove(l.socket) })
	if left := l.nft(t, "list ruleset"); left != "" {
		t.Errorf("left on the host:\n%s", left)
	}
}

// The table does not turn conntrack on, which would cost each packet of the host a lookup.
func TestConntrackStaysOff(t *testing.T) {
	l := newTableLab(t)
	l.expect(t, true, "10.9.0.1:80", "[fd09::1]:80")
	if entries := l.timeouts(t, 80); len(entries) > 0 {
		t.Errorf("conntrack has %d entries", len(entries))
	}
}

// Conntrack keeps an intercepted SYN only for synTimeout. A kernel without timeout policies gets the rules all the same.
func TestConntrackTimeout(t *testing.T) {
	for name, hasPolicies := range map[string]bool{"with policies": true, "without": false} {
		t.Run(name, func(t *testing.T) {
			if was := policyType; !hasPolicies {
				policyType = 99
				defer func() { policyType = was }()
			}
			l := newTableLab(t)
			l.nft(t, "add table inet f; add chain inet f in { type filter hook input priority 0; }; add rule inet f in ct state new accept")
			l.expect(t, true, "10.9.0.1:30000")
			in(t, l.gateway, func() error {
				restored, err := l.RestoreTable()
				if restored {
					t.Error("the start of tracking counts as a damaged table")
				}
				return err
			})
			l.expect(t, true, "10.9.0.1:80", "[fd09::1]:80")
			longest := uint32(0) // the entries may have expired already
			for _, seconds := range l.timeouts(t, 80) {
				longest = max(longest, seconds)
			}
			if short := longest <= synTimeout; short != hasPolicies {
				t.Errorf("conntrack keeps a SYN for %d s", longest)
			}
		})
	}
}

// The host still forwards SYNs to a virtual IP that it does not have, and those that its firewall redirects.
func TestForwardedSYNs(t *testing.T) {
	l := newTableLab(t)
	gateway := l.Host("gateway")
	server, err := l.AddHost(netlab.Spec{Name: "server", Number: 100, Networks: []int{7}})
	labtest.Must(t, err)
	labtest.Must(t, gateway.Connect(7), gateway.Sysctl("net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"),
		server.IP("route replace default via 10.7.0.1\nroute replace default via fd07::1"))
	l.set(t, []Destination{to("10.7.0.100", 80, 80), to("fd07::100", 80, 80), to("10.9.0.1", 80, 80)}, nil)
	l.nft(t, "add table ip n; add chain ip n pre { type nat hook prerouting priority dstnat; }; add rule ip n pre ip daddr 10.9.0.1 dnat to 10.7.0.100")
	l.expect(t, false, "10.7.0.100:80", "[fd07::100]:80", "10.9.0.1:80") // the server refuses them
	run(t, "ip -n "+l.gateway+" addr add 10.7.0.100/32 dev lo")
	run(t, "ip -n "+l.gateway+" addr add fd07::100/128 dev lo nodad")
	l.expect(t, true, "10.7.0.100:80", "[fd07::100]:80")
}

func TestRestoreTable(t *testing.T) {
	l := newTableLab(t)
	restores := func(after string, want bool) {
		t.Helper()
		in(t, l.gateway, func() error {
			restored, err := l.RestoreTable()
			if restored != want {
				t.Errorf("after %s: restored is %v", after, restored)
			}
			return err
		})
	}
	restores("no change", false)
	saved := filepath.Join(t.TempDir(), "nftables.conf") // operators save the ruleset, and load it at the next boot
	if err := os.WriteFile(saved, []byte("flush ruleset\n"+l.nft(t, "list ruleset")), 0o600); err != nil {
		t.Fatal(err)
	}
	l.set(t, []Destination{to("10.9.0.1", 81, 81)}, nil)
	for _, change := range []string{"flush ruleset", "flush table inet sttcp", "delete chain inet sttcp prerouting", "insert rule inet sttcp prerouting accept", "-f " + saved} {
		l.nft(t, change)
		l.expect(t, false, "10.9.0.1:81")
		restores(change, true)
		l.expect(t, true, "10.9.0.1:81")
	}
	l.set(t, nil, nil)
	restores("the end of interception", false)
	l.expect(t, false, "10.9.0.1:81")
}

// The next daemon uses the table and the sockets of the former one, also if these are not transparent yet.
func TestTableOutlivesDaemon(t *testing.T) {
	l := newTableLab(t)
	in(t, l.gateway, l.StartKeeper)
	t.Cleanup(func() { in(t, l.gateway, func() error { return remove(l.socket) }) })
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	l.expect(t, true, "10.9.0.1:80", "[fd09::1]:80")
	for _, fd := range l.open(t, l.filter).Listeners() {
		if err := unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_TRANSPARENT, 0); err != nil {
			t.Fatal(err)
		}
	}
	l.expect(t, false, "10.9.0.1:80", "[fd09::1]:80")
	l.Interceptor = l.open(t, l.filter)
	l.set(t, virtualDestinations, routedDestinations)
	l.expect(t, true, "10.9.0.1:80", "[fd09::1]:80")
}

func TestManyDestinations(t *testing.T) {
	l := newTableLab(t)
	var all []Destination
	const n = 1500
	for port := uint16(1); port <= n; port++ {
		all = append(all, to("fd09::1", port, port))
	}
	l.set(t, all, nil)
	l.expect(t, true, "[fd09::1]:1", fmt.Sprintf("[fd09::1]:%d", n))
}
