package host

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// This file tests that top-level services follow the host's addresses.

func isServedAt(w *world.World, service string, a netip.Addr) bool {
	return slices.ContainsFunc(w.Service(service).Addresses, func(at string) bool { return netip.MustParseAddrPort(at).Addr() == a })
}

func waitServedAt(w *world.World, service string, a netip.Addr) {
	w.Helper()
	w.Until(fmt.Sprintf("service %s at %v", service, a), func() error {
		if !isServedAt(w, service, a) {
			return fmt.Errorf("it is at %v", w.Service(service).Addresses)
		}
		return nil
	})
}

func waitNotServedAt(w *world.World, service string, a netip.Addr) {
	w.Helper()
	w.Until(fmt.Sprintf("service %s to leave %v", service, a), func() error {
		if isServedAt(w, service, a) {
			return errors.New("it is still there")
		}
		return nil
	})
}

func wantRefused(w *world.World, a netip.Addr, port uint16) {
	w.Helper()
	if err := echoFrom(w.Ctx, w.Lab.Host(world.ClientHost), netip.AddrPortFrom(a, port)); !errors.Is(err, unix.ECONNREFUSED) {
		w.Errorf("a client at port %d of %v got %v, want a refusal", port, a, err)
	}
}

// waitSourceOfLegs waits until s1 sees a new client's connection come from an address.
func waitSourceOfLegs(w *world.World, service, want netip.Addr) {
	w.Helper()
	w.Until(fmt.Sprintf("a leg from %v", want), func() error {
		w.Echoes(w.Dial(service, world.EchoPort))
		sockets, err := w.Lab.Host("s1").Run(w.Ctx, "ss", "-Htn", "state", "established", "dst", netip.PrefixFrom(want, want.BitLen()).String())
		if err == nil && sockets == "" {
			err = errors.New("s1 has none")
		}
		return err
	})
}

// TestAddressesComeAndGo adds and removes addresses as keepalived does. Clients at the address that stays keep their connections and
// can open new ones, and a server can still fail afterwards.
func TestAddressesComeAndGo(t *testing.T) {
	t.Parallel()
	for _, setting := range world.Settings([]string{"ipv4", "ipv6"}) {
		t.Run(setting.String(), func(t *testing.T) {
			t.Parallel()
			w := world.New(t, lab.Options{})
			g1, ipv6 := w.Lab.Host("g1"), setting.IPv6()
			own, floating, flags := addressOf(g1, ipv6), lab.VIP4, ""
			if ipv6 {
				floating, flags = lab.VIP6, "nodad preferred_lft 0"
			}
			site, web := w.NewSite("web"), &world.WebDialog{Address: own, IsNameless: true}
			w.Serve(world.TestServer(world.EchoPort))
			w.Serve(web.Serve)
			w.MustStart(rig.Config{AtHost: true, Services: []rig.Service{
				{Name: "tcp", Ports: fmt.Sprint(world.EchoPort), IPv6: ipv6},
				{Name: "tls", Ports: "443", IPv6: ipv6, Servers: world.PlainServers, Extra: "protocol: http\n" + site.Termination()},
			}})
			echoes := w.DialEchoes(own, 2)
			open := []*rig.Client{
				rig.Repeat(world.UsualPause, func() error { return errors.Join(echoes[0].Echo(), echoes[1].Echo()) }),
				w.Converse(w.DialTLS(site, own, 443), &world.WebDialog{Address: own}, world.UsualPause),
			}
			fresh := rig.Repeat(world.UsualPause, func() error {
				return echoFrom(w.Ctx, w.Lab.Host(world.ClientHost), netip.AddrPortFrom(own, world.EchoPort))
			})
			for range 3 {
				w.Must(g1.IP("address add %v dev eth0 %s", floating, flags))
				waitServedAt(w, "tcp", floating)
				w.Echoes(w.Dial(floating, world.EchoPort))
				secure := w.Converse(w.DialTLS(site, floating, 443), &world.WebDialog{Address: own}, world.UsualPause)
				w.GoesOn(secure)
				w.End(secure)
				w.Must(g1.IP("address del %v dev eth0", netip.PrefixFrom(floating, floating.BitLen())))
				waitNotServedAt(w, "tcp", floating)
			}
			w.End(fresh)
			w.Must(w.Lab.Host("s1").KillAll())
			for _, c := range open {
				w.GoesOn(c)
			}
			w.End(open...)
			w.CheckNoErrors()
		})
	}
}

// TestAddressesArriveLate starts the gateway before its DHCP lease, gives the host another interface, and renumbers it.
func TestAddressesArriveLate(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	g1 := w.Lab.Host("g1")
	w.Serve(world.TestServer(world.EchoPort))
	w.Must(g1.IP("address flush dev eth0 scope global"))
	w.Must(w.Launch(rig.Config{AtHost: true, Services: []rig.Service{{Name: "svc", Ports: fmt.Sprint(world.EchoPort)}}}))
	w.WaitStates("s1 down, s2 down")
	w.WantOutput(w.Command("check", true), "at no address yet")

	for _, leased := range []netip.Addr{g1.Addr4(), lab.IPv4(lab.LAN, 77)} {
		w.Must(g1.IP("address flush dev eth0 scope global\naddress add %v/24 dev eth0\nroute add default via %v", leased, w.Lab.Host("router").Addr4()))
		waitServedAt(w, "svc", leased)
		w.WaitStates("s1 up, s2 up")
		waitSourceOfLegs(w, leased, leased)
		w.WantOutput(w.Command("check", true), "accepts clients at "+leased.String())
	}

	w.Must(g1.Connect(lab.Outside))
	outside := lab.IPv4(lab.Outside, g1.Number)
	waitServedAt(w, "svc", outside)
	w.Echoes(w.Dial(outside, world.EchoPort))
}

// TestLegsLeaveFromTheRoutesSource gives the host addresses in the servers' network that are not for its own connections. Then it
// changes the route's source, which must not harm the connections from the former one.
func TestLegsLeaveFromTheRoutesSource(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	g1, second := w.Lab.Host("g1"), lab.IPv4(lab.LAN, 77)
	w.Serve(world.TestServer(world.EchoPort))
	w.Must(g1.IP("address add %v/32 dev lo\naddress add %v/24 dev eth0", lab.VIP4, second))
	w.MustStart(rig.Config{AtHost: true, Services: []rig.Service{{Name: "svc", Ports: fmt.Sprint(world.EchoPort)}}})
	older := w.Dial(g1.Addr4(), world.EchoPort)
	w.Echoes(older)
	waitSourceOfLegs(w, g1.Addr4(), g1.Addr4())

	w.Must(g1.IP("route add %v dev eth0 src %v", w.Lab.Host("s1").Addr4(), second))
	waitSourceOfLegs(w, g1.Addr4(), second)
	w.Echoes(older)
	w.WaitLegs(older, "s1", "s2")
}

// TestFloatingAddressIsNoSource adds an IPv6 address as keepalived does with a prefix of 64 bits. The kernel then prefers it as the
// source, but a client at the host's own address must keep its connection when it leaves.
func TestFloatingAddressIsNoSource(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	g1 := w.Lab.Host("g1")
	w.Serve(world.TestServer(world.EchoPort))
	w.MustStart(rig.Config{AtHost: true, Services: []rig.Service{{Name: "svc", Ports: fmt.Sprint(world.EchoPort), IPv6: true}}})
	w.Must(g1.IP("address add %v/64 dev eth0 nodad", lab.VIP6))
	waitServedAt(w, "svc", lab.VIP6)
	c := w.Dial(g1.Addr6(), world.EchoPort)
	w.Echoes(c)
	sockets, err := w.Lab.Host("s1").Run(w.Ctx, "ss", "-Htn", "state", "established", "dst", fmt.Sprintf("[%v]", lab.VIP6))
	if err != nil || sockets != "" {
		t.Fatalf("legs come from the floating address: %s (%v)", sockets, err)
	}
	w.Must(g1.IP("address del %v/64 dev eth0", lab.VIP6))
	w.Echoes(c)
}

// TestListenAtOneIPVersion checks `listen: 0.0.0.0` and `listen: "::"`, also at addresses that come later.
func TestListenAtOneIPVersion(t *testing.T) {
	t.Parallel()
	const four, six = 7004, 7006
	w := world.New(t, lab.Options{})
	g1, servers := w.Lab.Host("g1"), []string{"s1:7", "s2:7"}
	w.Serve(world.TestServer(7))
	w.MustStart(rig.Config{AtHost: true, Services: []rig.Service{
		{Name: "four", Ports: fmt.Sprint(four), Servers: servers, Extra: "listen: 0.0.0.0"},
		{Name: "six", Ports: fmt.Sprint(six), Servers: servers, Extra: `listen: "::"`},
	}})
	w.Must(g1.IP("address add %v/24 dev eth0\naddress add %v/64 dev eth0 nodad", lab.VIP4, lab.VIP6))
	waitServedAt(w, "four", lab.VIP4)
	waitServedAt(w, "six", lab.VIP6)
	for _, a := range []netip.Addr{g1.Addr4(), lab.VIP4} {
		w.Echoes(w.Dial(a, four))
		wantRefused(w, a, six)
	}
	for _, a := range []netip.Addr{g1.Addr6(), lab.VIP6} {
		w.Echoes(w.Dial(a, six))
		wantRefused(w, a, four)
	}
}

// TestNewAddressOfSSHServer checks that following the host's addresses locks nobody out.
func TestNewAddressOfSSHServer(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	g1 := w.Lab.Host("g1")
	w.Serve(world.TestServer(7))
	keys, err := rig.NewSSHKeys(t.TempDir())
	w.Must(err, g1.Sysctl("net.ipv4.ip_nonlocal_bind=1"))
	_, err = rig.StartSSHD(w.Ctx, g1, keys, fmt.Sprintf("ListenAddress %v:22", lab.VIP4))
	w.Must(err)
	w.MustStart(rig.Config{AtHost: true, Services: []rig.Service{{Name: "svc", Ports: "22", Servers: []string{"s1:7", "s2:7"}}}})
	w.Must(g1.IP("address add %v/24 dev eth0", lab.VIP4))
	w.WaitFinding(status.HostSetting, "accepts no clients at "+lab.VIP4.String())
	if greeting, err := w.Dial(lab.VIP4, 22).ReadLine(); !strings.HasPrefix(greeting, "SSH-") {
		t.Errorf("the host's SSH server greets with %q (%v)", greeting, err)
	}
	w.Echoes(w.Dial(g1.Addr4(), 22))
}

// TestMasqueradedOwnClient has Docker's rule for its bridge. The sysctl that doctor names must cure the client.
func TestMasqueradedOwnClient(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	g1, bridge := w.Lab.Host("g1"), netip.MustParseAddr("172.17.0.1")
	w.Serve(world.TestServer(7))
	w.Must(g1.IP("link add docker0 up type bridge\naddress add %v/16 dev docker0", bridge))
	w.MustStart(rig.Config{AtHost: true, Services: []rig.Service{{Name: "svc", Ports: "7"}}})
	_, err := g1.Run(w.Ctx, "nft", "add table ip nat; add chain ip nat out { type nat hook postrouting priority srcnat; }; "+
		"add rule ip nat out ip saddr 172.17.0.0/16 oifname != docker0 masquerade")
	w.Must(err)
	const sysctl = "net/ipv4/conf/lo/accept_local=1"
	report, _ := w.Gateway.Command(w.Ctx, "doctor") // the lab may fail other checks
	w.WantOutput(report, sysctl)

	w.Must(g1.Sysctl(sysctl), echoFrom(w.Ctx, g1, netip.AddrPortFrom(bridge, 7)))
	if report, _ = w.Gateway.Command(w.Ctx, "doctor"); strings.Contains(report, sysctl) {
		t.Errorf("doctor still warns:\n%s", report)
	}
	st, err := w.Gateway.Admin.Status(w.Ctx)
	w.Must(err)
	if slices.ContainsFunc(st.Findings, func(f status.Finding) bool { return f.Kind == status.Refused }) {
		t.Errorf("doctor's probes count as refused clients: %v", st.Findings)
	}
}

// TestServersOnTheHost checks the legs to a program of the gateway's host, for which the kernel's route has a local source.
func TestServersOnTheHost(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	g1 := w.Lab.Host("g1")
	w.ServeOn("g1", world.TestServer(7))
	config := rig.Config{AtHost: true}
	for i, a := range []netip.Addr{netip.MustParseAddr("127.0.0.1"), netip.IPv6Loopback(), g1.Addr4(), g1.Addr6()} {
		config.Services = append(config.Services, rig.Service{
			Name: fmt.Sprint("svc", i), Ports: fmt.Sprint(7000 + i), Servers: []string{"g1:7"}, Extra: "legs: 1",
			ServerAddresses: map[string]netip.Addr{"g1": a}, ServerNames: map[string]string{"g1": fmt.Sprint("local", i)},
		})
	}
	w.MustStart(config)
	for i := range config.Services {
		w.Echoes(w.Dial(g1.Addr4(), 7000+i))
		w.Echoes(w.Dial(g1.Addr6(), 7000+i))
	}
}

// TestStaleServerAfterRenumbering checks that a service keeps its records although none of its addresses stays.
func TestStaleServerAfterRenumbering(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	g1, leased := w.Lab.Host("g1"), lab.IPv4(lab.LAN, 77)
	w.Serve(world.TestServer(7))
	config := rig.Config{AtHost: true, Services: []rig.Service{{Name: "svc", Ports: "7", Extra: world.Stateful}}}
	w.MustStart(config)
	c := w.Dial(g1.Addr4(), 7)
	w.Echoes(c)
	repair := w.Cause(rig.Killed, w.Lab.Host("s1"))
	w.Echoes(c)
	repair()
	w.WaitStates("s1 stale, s2 up")
	w.Must(c.HangUp())
	w.Must(g1.IP("address flush dev eth0 scope global\naddress add %v/24 dev eth0\nroute add default via %v", leased, w.Lab.Host("router").Addr4()))
	waitServedAt(w, "svc", leased)
	w.Until("a client at the new address", func() error {
		return echoFrom(w.Ctx, w.Lab.Host(world.ClientHost), netip.AddrPortFrom(leased, 7))
	})
	w.Reload(config)
	w.WaitStates("s1 stale, s2 up")
	w.Echoes(w.Dial(leased, 7))
}

// TestAddressByLocalRoute gives the host an address as Google Cloud's agent does, and takes it away again.
func TestAddressByLocalRoute(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	g1 := w.Lab.Host("g1")
	w.Serve(world.TestServer(7))
	w.MustStart(rig.Config{AtHost: true, Services: []rig.Service{{Name: "svc", Ports: "7"}}})
	for _, routed := range []netip.Addr{netip.MustParseAddr("10.7.0.7"), netip.MustParseAddr("fd07::7")} {
		w.Route(routed.String(), "router")
		w.Must(g1.IP("route add local %v dev eth0 proto 66", routed))
		waitServedAt(w, "svc", routed)
		w.Echoes(w.Dial(routed, 7))
		w.Must(echoFrom(w.Ctx, g1, netip.AddrPortFrom(routed, 7)))
		w.Must(g1.IP("route del local %v dev eth0 proto 66", routed))
		waitNotServedAt(w, "svc", routed)
	}
}
