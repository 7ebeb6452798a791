package routing

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers/balance"
)

const (
	shardedPort    = 7000
	shardedTLSPort = 7443
	shardedClients = 40
)

// shardedLines is a service whose connections get new legs.
var shardedLines = rig.Service{Name: "lines", Ports: fmt.Sprint(shardedPort), Extra: "session: {replay: nothing, framing: lines}"}

// dialSharded opens connections to shardedLines, of both IP versions.
func dialSharded(w *world.World) (all []*rig.Conn) {
	w.Helper()
	for range shardedClients / 2 {
		all = append(all, w.Dial(rig.Shared4, shardedPort), w.Dial(rig.Shared6, shardedPort))
	}
	askEach(w, all)
	return all
}

func askEach(w *world.World, all []*rig.Conn) {
	w.Helper()
	for _, c := range all {
		w.Must(c.Ask("say hello", "hello"))
	}
}

// A gateway returns, and takes one of three shards from each other one. That must end the TLS connections of these two shards in
// order, and no others. The plain connections take their sessions along, and so outlive both servers.
func TestShardsMove(t *testing.T) {
	t.Parallel()
	spread := rig.Spread{Gateways: 3, Shards: 6, IPv6: true}
	w := world.WithHosts(t, lab.Options{Hosts: spread.Hosts(), NoOffloads: true})
	w.Serve(world.TestServer(shardedPort))
	site := w.NewSite("site")
	config := spread.Config(shardedLines, rig.Service{
		Name: "tls", Ports: fmt.Sprint(shardedTLSPort), Servers: []string{fmt.Sprint("s1:", shardedPort), fmt.Sprint("s2:", shardedPort)},
		Extra: "protocol: request-reply\n" + site.Termination(),
	})
	w.Must(w.Start(w.Ctx, config, "g1", "g2"), w.RouteShared(w.Gateways...))
	plain := dialSharded(w)
	var encrypted []*rig.Conn
	for range shardedClients / 2 {
		encrypted = append(encrypted, w.DialTLS(site, rig.Shared4, shardedTLSPort), w.DialTLS(site, rig.Shared6, shardedTLSPort))
	}
	askEach(w, encrypted)

	w.Must(w.Start(w.Ctx, config, "g3"), w.RouteShared(w.Gateways...))
	text, err := os.ReadFile(w.Gateway.File)
	w.Must(err)
	file, err := configs.Parse(w.Gateway.File, text, configs.HostChecks{})
	w.Must(err)
	shards := file.Shards()
	buckets := balance.Deal(shards)
	for _, c := range encrypted {
		shard := shards[buckets[balance.Bucket(c.LocalAddr().(*net.TCPAddr).AddrPort())]]
		if hasMoved := shard.Prefer[0] == "g3"; !hasMoved {
			w.Must(c.Ask("say still", "still"))
		} else if _, err := c.ReadLine(); !errors.Is(err, io.EOF) {
			t.Errorf("a TLS connection of shard %s: %v, want its end", shard.Name, err)
		}
	}

	for _, server := range []string{"s1", "s2"} {
		w.Must(w.Servers[server].Kill())
		askEach(w, plain)
		w.ServeOn(server, world.TestServer(shardedPort))
		w.Until("a second leg for each connection", func() error {
			if got := w.Service(shardedLines.Name).ProtectedConnections; got != len(plain) {
				return fmt.Errorf("%d are protected", got)
			}
			return nil
		})
	}
}

// TestLargestSpread runs the most gateways with the most shards. The connections must survive the loss of a gateway.
func TestLargestSpread(t *testing.T) {
	if !labtest.Full() {
		t.Skip("needs STTCP_FULL=1")
	}
	spread := rig.Spread{Gateways: configs.MaxSpreadGateways, Shards: configs.MaxShards, IPv6: true}
	w := world.WithHosts(t, lab.Options{Hosts: spread.Hosts()})
	w.Serve(world.TestServer(shardedPort))
	w.Must(w.Start(w.Ctx, spread.Config(shardedLines)), w.RouteShared(w.Gateways...))
	all := dialSharded(w)
	lost := w.Gateway
	others := w.Others(lost)
	for _, g := range others {
		for _, c := range all {
			w.Must(g.WaitReplicated(w.Ctx, c.LocalAddr().(*net.TCPAddr).AddrPort(), c.RemoteAddr().(*net.TCPAddr).AddrPort()))
		}
	}
	_, err := lost.Host.Isolate()
	w.Must(err, lost.Crash(), w.RouteShared(others...))
	askEach(w, all)
	dialSharded(w)
}

// Reloads add shards under open connections, one gateway after the other. They refuse the edits that would end connections.
func TestSpreadEdits(t *testing.T) {
	t.Parallel()
	spread := rig.Spread{Gateways: 2, Shards: 2, IPv6: true}
	w := world.WithHosts(t, lab.Options{Hosts: spread.Hosts()})
	w.T = labtest.Limit(t, 2*world.Patience) // the gateways may wait twice for 30 s before they even out their shards
	w.Serve(world.TestServer(shardedPort))
	small := spread.Config(shardedLines)
	w.Must(w.Start(w.Ctx, small), w.RouteShared(w.Gateways...))
	all := dialSharded(w)
	spread.Shards = 4
	for _, g := range w.Gateways {
		w.Gateway = g
		w.Reload(spread.Config(shardedLines))
		all = slices.Concat(all, dialSharded(w))
		askEach(w, all)
	}
	w.Must(w.WaitUp(w.Ctx))

	confined := shardedLines
	confined.Extra += "\nrejoin: manual"
	for want, config := range map[string]rig.Config{
		"cannot remove or change the shard": small,
		"cannot confine service lines":      spread.Config(confined),
		"cannot change spread":              {Voters: small.Voters, VIP: rig.Shared4, Services: small.Services},
	} {
		w.Must(w.Gateway.Configure(config))
		if out, err := w.Gateway.Command(w.Ctx, "reload"); err == nil || !strings.Contains(out+err.Error(), want) {
			t.Errorf("reload: %s, %v; want %q", out, err, want)
		}
	}

	_, err := w.Node("g1").Host.PowerOff()
	w.Must(err, w.RouteShared(w.Node("g2")))
	askEach(w, all)
}

// A gateway that reaches neither servers nor other gateways can pass nothing on. Its routers may still hear it, so it must
// withdraw the shared address until it is back.
func TestCutOffGatewayWithdraws(t *testing.T) {
	t.Parallel()
	spread := rig.Spread{Gateways: 2, Shards: 2}
	w := world.WithHosts(t, lab.Options{Hosts: spread.Hosts()})
	w.Serve(world.TestServer(shardedPort))
	w.Must(w.Start(w.Ctx, spread.Config(shardedLines)))
	host := w.Node("g2").Host
	awaitShared := func(want bool) {
		w.Until(fmt.Sprint("g2 has the shared address: ", want), func() error {
			out, err := host.Run(w.Ctx, "ip", "-brief", "address", "show", "lo")
			if err == nil && strings.Contains(out, rig.Shared4.String()) != want {
				return errors.New(out)
			}
			return err
		})
	}
	for _, fault := range []rig.Fault{rig.CutOff, rig.Unplugged, rig.CutOff} { // at first it has a shard
		repair := w.Cause(fault, host)
		awaitShared(false)
		repair()
		awaitShared(true)
	}
}

// awaitVerdicts waits until each gateway says this about the first service, and has exactly these kinds of findings about it.
func awaitVerdicts(w *world.World, server, gateway status.ProtectionLevel, findings ...status.FindingKind) {
	w.Helper()
	for _, g := range w.Gateways {
		w.Until(fmt.Sprintf("%s, %s and %v on %s", server, gateway, findings, g.Host.Name), func() error {
			st, err := g.Admin.Status(w.Ctx)
			if err != nil {
				return err
			}
			p := st.Protection[0]
			var kinds []status.FindingKind
			for _, f := range st.Findings {
				if f.Service == p.Service && !slices.Contains(kinds, f.Kind) {
					kinds = append(kinds, f.Kind)
				}
			}
			if p.Server.Survives != server || p.Gateway.Survives != gateway || !slices.Equal(kinds, findings) {
				return fmt.Errorf("%+v with %+v", p, st.Findings)
			}
			return nil
		})
	}
}

// A server's firewall begins to block a shard from which no health checks come. The status must show that before a client does.
func TestBlockedShard(t *testing.T) {
	t.Parallel()
	spread := rig.Spread{Gateways: 2, Shards: 4}
	w := world.WithHosts(t, lab.Options{Hosts: spread.Hosts()})
	w.T = labtest.Limit(t, 2*world.Patience)
	w.Serve(world.TestServer(shardedPort))
	w.Must(w.Start(w.Ctx, spread.Config(rig.Service{Name: "single", Ports: fmt.Sprint(shardedPort), Extra: "legs: 1"})))
	awaitVerdicts(w, status.SurvivalOneLeg, status.SurvivalYes)
	repair, err := w.Lab.Host("s2").DropArriving(fmt.Sprint("ip saddr ", lab.IPv4(lab.LAN, 104)))
	w.Must(err)
	awaitVerdicts(w, status.SurvivalNo, status.SurvivalYes, status.ShardBlocked)
	w.Must(repair())
	awaitVerdicts(w, status.SurvivalOneLeg, status.SurvivalYes)
}

// A further shard divides the slots anew, and no gateway has records of the other's connections with tls.servers. The status must
// not promise a takeover while plain connections have the same slots.
func TestSlotConflict(t *testing.T) {
	t.Parallel()
	spread := rig.Spread{Gateways: 2, Shards: 2}
	w := world.WithHosts(t, lab.Options{Hosts: spread.Hosts()})
	w.T = labtest.Limit(t, 2*world.Patience)
	site := w.NewSite("site")
	w.Serve(world.TestServer(shardedPort))
	w.Serve(func(ctx context.Context, h *lab.Host) (*lab.Process, error) {
		return rig.StartNginx(ctx, h, w.Lab.Dir, site.Nginx()+"client_header_timeout 1h;")
	})
	config := spread.Config(shardedLines, rig.Service{Name: "tls", Ports: "443", Extra: "protocol: tcp\n" + site.TerminationTo(site)})
	config.NodeKeys = "max_connections: 256"
	w.Must(w.Start(w.Ctx, config), w.RouteShared(w.Gateways...))
	for range 60 {
		w.DialTLS(site, rig.Shared4, 443)
	}
	config.Spread.Shards++
	for _, g := range w.Gateways {
		w.Gateway = g
		w.Reload(config)
	}
	w.Must(w.WaitUp(w.Ctx))

	// New connections take the slots in turn, so they reach each one sooner or later.
	isConflict := func(f status.Finding) bool { return f.Kind == status.SlotConflict }
	var plain []*rig.Conn
	closeAll := func() {
		for _, c := range plain {
			w.Must(c.HangUp())
		}
		plain = nil
	}
	for {
		for range 30 {
			plain = append(plain, w.Dial(rig.Shared4, shardedPort))
		}
		askEach(w, plain)
		st, err := w.Gateway.Admin.Status(w.Ctx)
		w.Must(err)
		if slices.ContainsFunc(st.Findings, isConflict) {
			break
		}
		closeAll()
	}
	awaitVerdicts(w, status.SurvivalYes, status.SurvivalPartly, status.SlotConflict)
	askEach(w, plain)
	closeAll()
	awaitVerdicts(w, status.SurvivalYes, status.SurvivalYes)
}
