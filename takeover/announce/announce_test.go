package announce

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"
	"go.uber.org/goleak"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/takeover/vip"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var (
	lan4 = vip.Addr{Address: lab.VIP4, Interface: "eth0"}
	lan6 = vip.Addr{Address: lab.VIP6, Interface: "eth0"}
)

// never is a schedule without a second round.
func never(int) time.Duration { return time.Hour }

// often is a schedule with short pauses.
func often(int) time.Duration { return time.Millisecond }

// burst is a schedule of 20 rounds within 200 ms, because a switch may drop frames right after the
// link has come up. ends counts the addresses whose rounds are over.
func burst(ends *atomic.Int64) func(int) time.Duration {
	return func(n int) time.Duration {
		if n < 20 {
			return 10 * time.Millisecond
		}
		ends.Add(1)
		return time.Hour
	}
}

// announcer returns an Announcer with the schedule pause, on a host with the addresses and a gateway's ARP
// settings.
func announcer(t *testing.T, h *lab.Host, pause func(int) time.Duration, addrs ...vip.Addr) *Announcer {
	t.Helper()
	labtest.Must(t, h.Sysctl("net.ipv4.conf.all.arp_announce=2"))
	var a *Announcer
	labtest.Must(t, h.Do(func() (err error) {
		if _, err = vip.Ensure(addrs); err == nil {
			a, err = New(addrs, logger(t))
		}
		return err
	}))
	a.pause = pause
	t.Cleanup(func() { labtest.Must(t, a.Close()) })
	return a
}

func logger(t *testing.T) *slog.Logger { return slog.New(slog.NewTextHandler(t.Output(), nil)) }

func run(t *testing.T, h *lab.Host, args ...string) string {
	t.Helper()
	out, err := h.Run(t.Context(), args[0], args[1:]...)
	labtest.Must(t, err)
	return out
}

// learn adds a neighbour entry to host h: ip has the MAC address at.
func learn(t *testing.T, h *lab.Host, ip netip.Addr, dev string, at net.HardwareAddr) {
	t.Helper()
	run(t, h, "ip", "neigh", "replace", ip.String(), "dev", dev, "lladdr", at.String(), "nud", "reachable")
}

// knows waits until a neighbour entry of host h has the MAC address at for ip.
func knows(t *testing.T, h *lab.Host, ip netip.Addr, at net.HardwareAddr) {
	t.Helper()
	labtest.Limit(t, 10*time.Second).Until(fmt.Sprintf("%v at %v in %s", ip, at, h.Name), func() error {
		out, err := h.Run(t.Context(), "ip", "neigh", "show", "to", ip.String())
		if err == nil && !strings.Contains(out, at.String()) {
			err = fmt.Errorf("it is %q", out)
		}
		return err
	})
}

// sent returns the number of frames that have announced ip.
func sent(t *testing.T, seen *labtest.Captured, ip netip.Addr) (n int) {
	t.Helper()
	packets := seen.Packets()
	for _, p := range packets {
		arp, _ := p.Layer(layers.LayerTypeARP).(*layers.ARP)
		advert, _ := p.Layer(layers.LayerTypeICMPv6NeighborAdvertisement).(*layers.ICMPv6NeighborAdvertisement)
		if arp != nil && bytes.Equal(arp.SourceProtAddress, ip.AsSlice()) || advert != nil && advert.TargetAddress.Equal(ip.AsSlice()) {
			n++
		}
	}
	return n
}

// address returns the MAC address of an interface.
func address(t *testing.T, h *lab.Host, dev string) (at net.HardwareAddr) {
	t.Helper()
	labtest.Must(t, h.Do(func() error {
		i, err := net.InterfaceByName(dev)
		if err == nil {
			at = i.HardwareAddr
		}
		return err
	}))
	return at
}

// TestAnnounceMovesNeighbours checks that other hosts replace the MAC address of a virtual IP after
// the first round, for IPv4 and IPv6.
func TestAnnounceMovesNeighbours(t *testing.T) {
	l := labtest.New(t, lab.Options{Hosts: append(lab.Standard("client", "rc"),
		lab.Spec{Name: "g1", Number: 1, Networks: []int{lab.LAN, lab.Outside}}, lab.Spec{Name: "g2", Number: 2, Networks: []int{lab.LAN, lab.Outside}})})
	g1, g2 := l.Host("g1"), l.Host("g2")
	out4, out6 := lab.IPv4(lab.Outside, 100), lab.IPv6(lab.Outside, 100)
	addrs := []vip.Addr{lan4, lan6, {Address: out4, Interface: "eth1"}, {Address: out6, Interface: "eth1"}}
	for i, a := range addrs {
		learn(t, l.Host([]string{"client", "rc"}[i/2]), a.Address, "eth0", address(t, g2, a.Interface))
	}
	announcer(t, g1, never, addrs...).Announce(addrs)
	for i, a := range addrs {
		knows(t, l.Host([]string{"client", "rc"}[i/2]), a.Address, address(t, g1, a.Interface))
	}
}

// TestConflict checks that CheckConflict finds an address that another host has, until that host removes it.
func TestConflict(t *testing.T) {
	l := labtest.New(t, lab.Options{Hosts: lab.Standard("client", "g1")})
	g1, client := l.Host("g1"), l.Host("client")
	for _, a := range []vip.Addr{lan4, lan6} {
		labtest.Must(t, g1.Do(func() error { return CheckConflict([]vip.Addr{lan4, lan6}) }))
		labtest.Must(t, client.IP("addr add %v/%d dev eth0 nodad", a.IP(), a.IP().BitLen()))
		if err := g1.Do(func() error { return CheckConflict([]vip.Addr{lan4, lan6}) }); err == nil || !strings.Contains(err.Error(), "another host has virtual IP "+a.String()) {
			t.Errorf("%v at the client: %v", a, err)
		}
		labtest.Must(t, client.IP("addr del %v/%d dev eth0", a.IP(), a.IP().BitLen()))
	}
}

// A host that answers for all addresses is no conflict, and does not hide one.
func TestNetworkAnswersAll(t *testing.T) {
	t.Parallel()
	l := labtest.New(t, lab.Options{Hosts: lab.Standard("client", "g1", "s1")})
	g1, client, network := l.Host("g1"), l.Host("client"), l.Host("s1")
	labtest.Must(t, network.IP("route add local 10.9.0.0/24 dev eth0 table local"))
	labtest.Must(t, network.Sysctl("net.ipv4.conf.all.arp_ignore=0", "net.ipv4.conf.eth0.arp_ignore=0"))
	find := func() error { return FindConflict(t.Context(), []vip.Addr{lan4}) }
	replies := labtest.Capture(t, g1)
	labtest.Must(t, g1.Do(find))
	isReply := func(p gopacket.Packet) bool { return answered(p.Data()) == lab.VIP4 }
	if !slices.ContainsFunc(replies.Packets(), isReply) {
		t.Fatal("the network has not answered")
	}
	labtest.Must(t, client.IP("addr add %v/32 dev eth0", lab.VIP4))
	var conflict Conflict
	if err := g1.Do(find); !errors.As(err, &conflict) || fmt.Sprint(conflict.From) != fmt.Sprint(address(t, client, "eth0")) {
		t.Errorf("%v, want the client", err)
	}
}

// TestLaterConflict checks that FindConflict finds another host although this one has the address too, and that the
// reply of this host's second interface in the network is no conflict.
func TestLaterConflict(t *testing.T) {
	l := labtest.New(t, lab.Options{Hosts: append(lab.Standard("client"), lab.Spec{Name: "g1", Number: 1, Networks: []int{lab.LAN}})})
	g1, client, both := l.Host("g1"), l.Host("client"), []vip.Addr{lan4, lan6}
	labtest.Must(t, g1.Sysctl("net.ipv4.conf.all.arp_ignore=0"))
	labtest.Must(t, g1.IP("link add one up type veth peer name two"))
	labtest.Must(t, g1.IP("link set two up"))
	labtest.Must(t, g1.Do(func() error { _, err := vip.Ensure(both); return err }))
	find := func() error {
		return FindConflict(t.Context(), append(both, vip.Addr{Address: lab.VIP4, Interface: "one"}))
	}
	labtest.Must(t, g1.Do(find))
	for _, a := range both {
		labtest.Must(t, client.IP("addr add %v/%d dev eth0 nodad", a.IP(), a.IP().BitLen()))
		want := fmt.Sprintf("another host has virtual IP %v (hardware address %v)", a, address(t, client, "eth0"))
		if err := g1.Do(find); !errors.Is(err, ErrConflict) || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %s", err, want)
		}
		labtest.Must(t, g1.Do(func() error { return CheckConflict(both) })) // a restart must not fail
		labtest.Must(t, client.IP("addr del %v/%d dev eth0", a.IP(), a.IP().BitLen()))
	}
}

// TestTrafficMoves checks that a client's datagrams reach the gateway that has announced the address last.
func TestTrafficMoves(t *testing.T) {
	l := labtest.New(t, lab.Options{Hosts: lab.Standard("client", "g1", "g2")})
	client, gateways := l.Host("client"), []*lab.Host{l.Host("g1"), l.Host("g2")}
	var announcers []*Announcer
	var at []net.PacketConn
	for _, g := range gateways {
		announcers = append(announcers, announcer(t, g, pause, lan4, lan6))
		at = append(at, listen(t, g))
	}
	for _, a := range []vip.Addr{lan4, lan6} {
		c, err := client.Dial(t.Context(), "udp", netip.AddrPortFrom(a.Address, 9).String())
		labtest.Must(t, err)
		defer c.Close()
		var took []time.Duration
		for i := range 50 {
			g := i % 2
			learn(t, client, a.Address, "eth0", address(t, gateways[1-g], "eth0"))
			start := time.Now()
			announcers[g].Announce([]vip.Addr{a})
			reach(t, c, at[g], byte(i))
			took = append(took, time.Since(start))
			announcers[g].Stop([]vip.Addr{a})
		}
		slices.Sort(took)
		t.Logf("%v: from Announce to a datagram at the new gateway: median %v, at most %v", a, took[25], took[49])
	}
}

// listen opens UDP port 9 on a host.
func listen(t *testing.T, h *lab.Host) (c net.PacketConn) {
	t.Helper()
	labtest.Must(t, h.Do(func() (err error) {
		c, err = net.ListenPacket("udp", ":9")
		return err
	}))
	t.Cleanup(func() { c.Close() })
	return c
}

// reach sends a byte repeatedly until it arrives at the socket at.
func reach(t *testing.T, c net.Conn, at net.PacketConn, what byte) {
	t.Helper()
	for range 100 {
		_, err := c.Write([]byte{what})
		labtest.Must(t, err)
		labtest.Must(t, at.SetReadDeadline(time.Now().Add(20*time.Millisecond)))
		for b := []byte{0}; err == nil; { // skip late bytes of earlier calls
			if _, _, err = at.ReadFrom(b); err == nil && b[0] == what {
				return
			}
		}
	}
	t.Fatal("nothing arrives at the new gateway")
}

// TestRepeatAndStop checks that announcements continue until Stop, which stops only the given address.
func TestRepeatAndStop(t *testing.T) {
	l := labtest.New(t, lab.Options{Hosts: lab.Standard("g1")})
	g1 := l.Host("g1")
	seen := labtest.Capture(t, g1)
	a := announcer(t, g1, often, lan4, lan6)
	more := func(ip netip.Addr) func() error {
		before := sent(t, seen, ip)
		return func() error {
			if n := sent(t, seen, ip); n < before+6 {
				return fmt.Errorf("%d frames", n-before)
			}
			return nil
		}
	}
	a.Announce([]vip.Addr{lan4, lan6})
	labtest.Limit(t, 10*time.Second).Until("repetitions by ARP", more(lab.VIP4))
	labtest.Limit(t, 10*time.Second).Until("repetitions by NDP", more(lab.VIP6))
	a.Stop([]vip.Addr{lan4})
	n := sent(t, seen, lab.VIP4)
	for range 2 {
		labtest.Limit(t, 10*time.Second).Until("repetitions of the other address", more(lab.VIP6))
	}
	onItsWay := len(claims(lab.VIP4, mac{})) // the round that is just being sent can follow at any time
	if after := sent(t, seen, lab.VIP4); after > n+onItsWay {
		t.Errorf("%d frames after Stop", after-n)
	}
}

// A Repeat that runs at the same time as Stop must not revive the announcement. A standby would attract the packets for ever.
func TestRepeatDuringStop(t *testing.T) {
	l := labtest.New(t, lab.Options{Hosts: lab.Standard("g1")})
	a, addrs := announcer(t, l.Host("g1"), never, lan4), []vip.Addr{lan4}
	for round := range 20 {
		a.Announce(addrs)
		var calls sync.WaitGroup
		a.mu.Lock()
		for _, call := range []func([]vip.Addr){a.Repeat, a.Stop} {
			calls.Go(func() { call(addrs) })
			time.Sleep(2 * time.Millisecond)
		}
		// A mutex whose waiter has lost it once after such a long wait serves the waiters in turn.
		a.mu.Unlock()
		a.mu.Lock()
		time.Sleep(time.Millisecond)
		a.mu.Unlock()
		calls.Wait()
		if a.isAnnounced(locations(addrs)[0]) {
			t.Fatalf("in round %d, the address is announced after Stop", round)
		}
	}
}

// TestAgain checks that Repeat announces only addresses that are being announced.
func TestAgain(t *testing.T) {
	l := labtest.New(t, lab.Options{Hosts: lab.Standard("g1")})
	g1 := l.Host("g1")
	seen := labtest.Capture(t, g1)
	a := announcer(t, g1, never, lan4, lan6)
	a.Announce([]vip.Addr{lan4})
	a.Repeat([]vip.Addr{lan4, lan6})
	n4, n6 := sent(t, seen, lab.VIP4), sent(t, seen, lab.VIP6)
	if n4 != 4 || n6 != 0 {
		t.Errorf("%d frames of the announced address and %d of the other, want 4 and 0", n4, n6)
	}
	labtest.Must(t, a.Close())
	a.Repeat([]vip.Addr{lan4})
	a.Announce([]vip.Addr{lan4})
	if n := sent(t, seen, lab.VIP4); n != 4 {
		t.Errorf("%d frames after Close", n-4)
	}
}

// TestLinkComesBack checks that the addresses are announced when the link has returned.
func TestLinkComesBack(t *testing.T) {
	l := labtest.New(t, lab.Options{Hosts: lab.Standard("client", "g1", "g2")})
	client, g1 := l.Host("client"), l.Host("g1")
	var ends atomic.Int64
	a := announcer(t, g1, burst(&ends), lan4, lan6)
	a.Announce([]vip.Addr{lan4, lan6})
	down := func() (func() error, error) {
		return func() error { return g1.IP("link set eth0 up") }, g1.IP("link set eth0 down")
	}
	for _, fail := range []func() (func() error, error){g1.Unplug, down} {
		labtest.Limit(t, 10*time.Second).Until("the end of both schedules", func() error {
			if n := ends.Load(); n < 2 {
				return fmt.Errorf("%d ended", n)
			}
			return nil
		})
		ends.Store(0)
		repair, err := fail()
		labtest.Must(t, err)
		labtest.Limit(t, 10*time.Second).Until("the announcer to notice the failure", func() error {
			a.mu.Lock()
			defer a.mu.Unlock()
			if a.devices["eth0"].up {
				return errors.New("eth0 counts as up")
			}
			return nil
		})
		for _, ip := range []netip.Addr{lab.VIP4, lab.VIP6} {
			learn(t, client, ip, "eth0", address(t, l.Host("g2"), "eth0"))
		}
		labtest.Must(t, repair())
		knows(t, client, lab.VIP4, address(t, g1, "eth0"))
		knows(t, client, lab.VIP6, address(t, g1, "eth0"))
	}
}

// TestInterfaceIsMadeAgain checks that an address is announced when its interface is created, and
// again when the interface is replaced.
func TestInterfaceIsMadeAgain(t *testing.T) {
	l := labtest.New(t, lab.Options{Hosts: lab.Standard("client", "g1")})
	client, g1 := l.Host("client"), l.Host("g1")
	later := vip.Addr{Address: netip.MustParseAddr("10.7.0.100"), Interface: "late0"}
	var a *Announcer
	labtest.Must(t, g1.Do(func() (err error) {
		a, err = New([]vip.Addr{later}, logger(t))
		return err
	}))
	t.Cleanup(func() { labtest.Must(t, a.Close()) })
	a.pause = never
	a.Announce([]vip.Addr{later})
	for _, mac := range []string{"02:00:00:00:00:01", "02:00:00:00:00:02"} {
		run(t, g1, "ip", "link", "add", "late0", "index", "70", "address", mac, "type", "veth", "peer", "name", "late0", "netns", client.Namespace)
		run(t, client, "ip", "link", "set", "late0", "up")
		learn(t, client, later.Address, "late0", address(t, g1, "eth0"))
		run(t, g1, "ip", "link", "set", "late0", "up")
		at, err := net.ParseMAC(mac)
		labtest.Must(t, err)
		knows(t, client, later.Address, at)
		run(t, g1, "ip", "link", "delete", "late0")
	}
}

// TestPause checks the times that the comment of pause lists.
func TestPause(t *testing.T) {
	var at time.Duration
	var got []string
	for n := range 7 {
		at += pause(n)
		got = append(got, at.String())
	}
	if s := strings.Join(got, " "); s != "10ms 50ms 200ms 1s 5s 35s 1m5s" {
		t.Error(s)
	}
}
