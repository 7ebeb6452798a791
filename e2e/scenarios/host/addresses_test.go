package host

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// TestOwnAddresses serves five protocols at the host's own address, through a server's death, a reload and a stop. Meanwhile the
// host opens connections of its own to the surviving server.
func TestOwnAddresses(t *testing.T) {
	t.Parallel()
	for _, setting := range world.Settings([]string{"ipv4", "ipv6"}) {
		t.Run(setting.String(), func(t *testing.T) {
			t.Parallel()
			w := world.New(t, lab.Options{})
			g1, ipv6 := w.Lab.Host("g1"), setting.IPv6()
			own := addressOf(g1, ipv6)
			keys, err := rig.NewSSHKeys(t.TempDir())
			w.Must(err)
			site, web, ftp := w.NewSite("web"), &world.WebDialog{Address: own, IsNameless: true}, world.FTPDialog{World: w}
			for _, start := range []world.StartServer{world.TestServer(world.EchoPort), web.Serve, ftp.Serve, (&world.SSHDialog{Keys: keys}).Serve} {
				w.Serve(start)
			}
			config := rig.Config{AtHost: true, Extra: "drain: 0s", Services: []rig.Service{
				{Name: "tcp", Ports: fmt.Sprint(world.EchoPort), IPv6: ipv6},
				{Name: "http", Ports: "80", IPv6: ipv6, Extra: "protocol: http"},
				{Name: "tls", Ports: "443", IPv6: ipv6, Servers: world.PlainServers, Extra: "protocol: http\n" + site.Termination()},
				{Name: "ssh", Ports: "22", IPv6: ipv6, Extra: keys.Termination(2)},
				{Name: "ftp", Ports: "21", Extra: fmt.Sprintf("listen: %q", own)}, // these servers have only IPv4
			}}
			before := w.Footprint()
			ofHost := rig.Repeat(time.Millisecond, func() error {
				return echoFrom(w.Ctx, g1, netip.AddrPortFrom(addressOf(w.Lab.Host("s2"), ipv6), world.EchoPort))
			})
			w.MustStart(config)

			connect := func() []*rig.Client {
				echoes := w.DialEchoes(own, 2) // each server is the primary of one
				shell, commands := &world.SSHDialog{Keys: keys}, 0
				w.Must(shell.Login(w.Dial(own, 22)))
				return []*rig.Client{
					rig.Repeat(world.UsualPause, func() error { return errors.Join(echoes[0].Echo(), echoes[1].Echo()) }),
					w.Converse(w.Dial(own, 80), &world.WebDialog{Address: own}, world.UsualPause),
					w.Converse(w.DialTLS(site, own, 443), &world.WebDialog{Address: own}, world.UsualPause),
					rig.Repeat(world.UsualPause, func() error {
						commands++
						return shell.Ask(nil, commands)
					}),
					w.Converse(w.Dial(own, 21), ftp, world.UsualPause),
				}
			}
			clients := connect()
			w.Must(w.Lab.Host("s1").KillAll())
			for _, c := range clients {
				w.GoesOn(c)
			}
			w.Reload(config)
			w.Must(ofHost.Reach(w.Ctx, 2000))
			w.End(append(clients, connect()...)...)
			w.StopGateway()
			w.GoesOn(ofHost)
			w.End(ofHost)
			w.CheckGone(before)
		})
	}
}

func addressOf(h *lab.Host, ipv6 bool) netip.Addr {
	if ipv6 {
		return h.Addr6()
	}
	return h.Addr4()
}

// echoFrom opens a connection from a host to a test server, and checks one response.
func echoFrom(ctx context.Context, h *lab.Host, to netip.AddrPort) error {
	c, err := rig.Dial(ctx, h, to)
	if err != nil {
		return err
	}
	return errors.Join(c.SetDeadline(time.Now().Add(world.Patience)), c.Ask("say hello", "hello"), c.Close())
}

// TestHostKeepsItsOtherPorts uses ports in the range of the legs' ports. The host has a program at one, and translates another.
func TestHostKeepsItsOtherPorts(t *testing.T) {
	t.Parallel()
	const ofProgram, translated = 3000, 3001
	w := world.New(t, lab.Options{})
	g1 := w.Lab.Host("g1")
	w.Serve(world.TestServer(7))
	_, err := rig.StartTestServer(w.Ctx, g1, 7, ofProgram)
	w.Must(err)
	_, err = g1.Run(w.Ctx, "nft", fmt.Sprintf("add table inet nat; add chain inet nat in { type nat hook prerouting priority dstnat; }; "+
		"add rule inet nat in tcp dport %d redirect to :%d", translated, ofProgram))
	w.Must(err)
	earlier := w.Dial(g1.Addr4(), 7)
	w.Echoes(earlier)
	w.MustStart(rig.Config{AtHost: true, Services: []rig.Service{{Name: "svc", Ports: "7"}}})

	w.Echoes(earlier)
	for _, own := range []netip.Addr{g1.Addr4(), g1.Addr6()} {
		w.Echoes(w.Dial(own, ofProgram))
		w.Echoes(w.Dial(own, translated))
		served := w.Dial(own, 7)
		w.Echoes(served)
		w.WaitLegs(served, "s1", "s2")
		w.Must(echoFrom(w.Ctx, g1, netip.AddrPortFrom(own, 7)))
	}
	const shared = ":7, but service svc takes its clients"
	w.Until("the log to name the shared port", func() error { return w.Logged(shared) })
	report, _ := w.Gateway.Command(w.Ctx, "doctor") // the lab may fail other checks
	w.WantOutput(report, "warn", shared)

	_, err = g1.Run(w.Ctx, "nft", "add rule inet nat in tcp dport 7 dnat ip to 172.17.0.2")
	w.Must(err)
	report = w.Command("check", true)
	w.WantOutput(report, "warning", shared)
	w.WantOutput(report, "warning", "translates port 7 to 172.17.0.2")

	for program, command := range map[string]string{
		"nft":          "add chain inet nat out { type nat hook postrouting priority 100 ; masquerade fully-random ; }",
		"iptables-nft": "-t nat -A POSTROUTING -j MASQUERADE --random-fully",
	} {
		_, err = g1.Run(w.Ctx, program, strings.Fields(command)...)
		w.Must(err)
		w.WantOutput(w.Command("check", true), "warning", "masquerades with random ports")
		_, err = g1.Run(w.Ctx, "nft", "flush table inet nat")
		w.Must(err)
		_, err = g1.Run(w.Ctx, "iptables-nft", "-t", "nat", "-F")
		w.Must(err)
	}
}

// TestHostsAddressesChange also moves the service to a virtual IP and back. The host keeps its addresses, and the client its connection.
func TestHostsAddressesChange(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	g1, added := w.Lab.Host("g1"), netip.MustParseAddr("10.9.0.77")
	w.Serve(world.TestServer(7))
	config := rig.Config{AtHost: true, Services: []rig.Service{{Name: "svc", Ports: "7"}}}
	w.MustStart(config)
	first := w.Dial(g1.Addr4(), 7)
	w.Echoes(first)

	w.Must(g1.IP("address add %v/24 dev eth0", added))
	waitServedAt(w, "svc", added)
	w.Reload(config)
	w.Echoes(w.Dial(added, 7))
	addresses := func() string {
		out, err := g1.Run(w.Ctx, "ip", "-brief", "address", "show", "eth0")
		w.Must(err)
		return out
	}
	before := addresses()

	w.Reload(rig.Config{Services: config.Services})
	w.Echoes(w.Dial(lab.VIP4, 7))
	w.Echoes(first)
	w.Reload(config)
	w.Echoes(first)
	if after := addresses(); after != before {
		t.Errorf("the host has the addresses %s, want %s", after, before)
	}
	if served := w.Service("svc").Addresses; strings.Contains(fmt.Sprint(served), lab.VIP4.String()) {
		t.Errorf("the service takes the former virtual IP for an address of the host: %v", served)
	}
}

// TestConnectionAtHostCannotMove checks that the status of a new cluster does not promise a takeover of an older connection.
func TestConnectionAtHostCannotMove(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2")
	w.Serve(world.TestServer(7))
	services := []rig.Service{{Name: "svc", Ports: "7"}}
	w.MustStart(rig.Config{AtHost: true, Services: services})
	older, g1 := w.Dial(w.Lab.Host("g1").Addr4(), 7), w.Gateway
	w.Echoes(older)
	w.Reload(rig.Config{Services: services})
	pair := rig.Config{Services: services, Voters: []string{"g1", "g2"}}
	w.Must(w.Launch(pair, "g2"), g1.Configure(pair), g1.Crash(), g1.Restart())
	awaitProtection := func(want status.ProtectionLevel) {
		w.Must(g1.Until(w.Ctx, "the protection "+string(want), func(st admin.Status) error {
			if got := st.Protection[0].Gateway; got.Survives != want {
				return fmt.Errorf("it is %+v", got)
			}
			return nil
		}))
	}
	awaitProtection(status.SurvivalPartly)
	w.Echoes(older)
	w.Must(older.HangUp())
	awaitProtection(status.SurvivalYes)
}

// TestStaleServerAfterMoveToVirtualIP checks that the move to a virtual IP forgets no missed write.
func TestStaleServerAfterMoveToVirtualIP(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	services := []rig.Service{{Name: "svc", Ports: "7", Extra: world.Stateful}}
	w.MustStart(rig.Config{AtHost: true, Services: services})
	c := w.Dial(w.Lab.Host("g1").Addr4(), 7)
	w.Echoes(c)
	repair := w.Cause(rig.Killed, w.Lab.Host("s1"))
	w.Echoes(c)
	repair()
	w.WaitStates("s1 stale, s2 up")
	w.Reload(rig.Config{Services: services})
	w.WaitStates("s1 stale, s2 up")
	w.Echoes(c)
}

// TestNobodyLocksThemselvesOut checks that the port of the host's sshd needs an acknowledgement, also if that port is not 22.
func TestNobodyLocksThemselvesOut(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	g1 := w.Lab.Host("g1")
	w.Serve(world.TestServer(7))
	keys, err := rig.NewSSHKeys(t.TempDir())
	w.Must(err)
	_, err = rig.StartSSHD(w.Ctx, g1, keys, "Port 22\nPort 2222")
	w.Must(err, g1.WaitListen(w.Ctx, 2222))
	at := func(port, extra string) rig.Config {
		return rig.Config{AtHost: true, Services: []rig.Service{{Name: "svc", Ports: port, Servers: []string{"s1:7", "s2:7"}, Extra: extra}}}
	}
	w.MustStart(at("7", ""))
	for _, port := range []string{"22", "2222"} {
		w.Must(w.Gateway.Configure(at(port, "")))
		w.Refused("acknowledge: [host_sshd]", "reload")
		w.Reload(at(port, "acknowledge: [host_sshd]"))
	}
	w.Echoes(w.Dial(g1.Addr4(), 2222))
}
