package routing

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// TestSpreadByBGP lets three gateways in three networks announce one address of each IP version, with the examples in configs/examples/frr
// and without offloads. Connections survive a re-hash, the death and return of a gateway, and a rolling restart. STTCP_FULL=1
// restarts all gateways instead of one, and STTCP_FULL=all also has 1,000 connections.
func TestSpreadByBGP(t *testing.T) {
	world.ParallelUnlessExhaustive(t)
	connections, restarts := labtest.Size(120, 120, 1000), labtest.Size(1, 3, 3)
	e := newECMP(t)
	e.clients = e.dialShared(connections)
	e.waitBackups()
	for round := range world.Rounds() {
		e.outlast("re-hash", e.someClients(), e.rehash)
		e.crashAndReboot(e.Gateways[round%len(e.Gateways)])
	}
	for _, g := range e.Gateways[:restarts] {
		e.outlast("restart of "+g.Host.Name, e.someClients(), func() { e.restartGateway(g) })
	}
	for _, server := range []string{"s1", "s2"} {
		e.outlast("restart of "+server, e.someClients(), func() { e.restartServer(server) })
	}
}

// ecmp is a routed cluster whose gateways all announce the virtual IP.
type ecmp struct{ routed }

var sharedAddresses = []netip.Addr{rig.Shared4, rig.Shared6}

// newECMP starts FRR, the servers and the gateways. The service at world.EchoPort has IPv4 servers, and the next one IPv6 servers.
func newECMP(t *testing.T) *ecmp {
	t.Helper()
	spread := rig.Spread{Gateways: 3, Shards: 6, IPv6: true, Routed: true}
	w := world.WithHosts(t, lab.Options{Hosts: spread.Hosts(), NoOffloads: true})
	w.T = labtest.Limit(t, time.Duration(1+world.Rounds())*world.Patience)
	e := &ecmp{routed{World: w, router: w.Lab.Host("router")}}
	e.Serve(serveBothEchoes)
	e.Must(e.Rehash())
	e.startFRR(e.router, "router.conf", "router-ipv6.conf")
	for _, name := range spread.Names() {
		e.announceFrom(e.Lab.Host(name))
	}
	// The clients ask as soon as the routes have moved, and so before the successor has recovered all connections. These count as
	// busy at the death. Without boundaries they would stay unverified, and a drain would wait for them.
	const keys = "protocol: request-reply\nsession: {replay: nothing, framing: lines}"
	e.Must(e.Launch(spread.Config(
		rig.Service{Name: "echo4", Ports: fmt.Sprint(world.EchoPort), Extra: keys},
		rig.Service{Name: "echo6", Ports: fmt.Sprint(world.EchoPort + 1), Extra: keys, IPv6: true})))
	e.waitAllServe()
	return e
}

func serveBothEchoes(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	return rig.StartTestServer(ctx, h, world.EchoPort, world.EchoPort+1)
}

func (e *ecmp) announceFrom(h *lab.Host) { e.startFRR(h, "gateway.conf", "gateway-ipv6.conf") }

// dialShared opens connections with all four combinations of the client's and the servers' IP versions.
func (e *ecmp) dialShared(n int) (clients []*world.EchoConn) {
	e.Helper()
	for i := range n {
		c := &world.EchoConn{Conn: e.Dial(sharedAddresses[i%2], world.EchoPort+i/2%2), Number: i}
		e.Must(c.Echo())
		clients = append(clients, c)
	}
	return clients
}

// someClients returns a fifth of the clients.
func (e *ecmp) someClients() []*world.EchoConn { return e.clients[:len(e.clients)/5] }

// outlast makes an event happen while some clients talk. Afterwards each client must get a response, and have a backup.
func (e *ecmp) outlast(name string, talkers []*world.EchoConn, event func()) {
	e.Helper()
	longest := e.TalkDuring(talkers, event)
	for _, clients := range [][]*world.EchoConn{talkers, e.clients} {
		e.ForAll(len(clients), func(i int) error { return clients[i].Echo() })
	}
	e.waitBackups()
	e.Logf("%s: longest stall %v", name, longest)
}

// waitBackups waits until the running gateways list each client's connection with a working backup.
func (e *ecmp) waitBackups() {
	e.Helper()
	ctx, cancel := context.WithTimeout(e.Ctx, world.Patience)
	defer cancel()
	e.Must(lab.Until(ctx, "working backups", func() error {
		listed := map[string]status.Connection{}
		for _, g := range e.Gateways {
			list, err := g.Admin.Connections(e.Ctx, admin.ConnFilter{})
			if err != nil && g.Running() {
				return err
			}
			for _, c := range list.Connections {
				listed[c.Client+c.Address] = c // one port of the client may have a connection to each service
			}
		}
		for _, c := range e.clients {
			if found := listed[c.LocalAddr().String()+c.RemoteAddr().String()]; !found.Protected {
				return fmt.Errorf("the connection of client %d at %v is %+v", c.Number, c.LocalAddr(), found)
			}
		}
		return nil
	}))
}

// waitServedBy waits until exactly these gateways have the shards, and are the router's next hops.
func (e *ecmp) waitServedBy(gateways []*rig.Gateway) {
	e.Helper()
	ctx, cancel := context.WithTimeout(e.Ctx, world.Patience)
	defer cancel()
	e.Must(e.WaitShards(ctx, gateways...))
	for version, shared := range map[string]netip.Addr{"-4": rig.Shared4, "-6": rig.Shared6} {
		e.Must(lab.Until(ctx, "a next hop for each gateway", func() error {
			route, err := e.router.Run(e.Ctx, "ip", version, "route", "show", shared.String())
			if err == nil && strings.Count(route, " via ") != len(gateways) {
				err = fmt.Errorf("the route is %s", route)
			}
			return err
		}))
	}
}

// waitAllServe waits until the router watches all gateways by BFD, and each one serves its part.
func (e *ecmp) waitAllServe() {
	e.Helper()
	e.awaitSessions(len(e.Gateways) * len(sharedAddresses))
	e.waitServedBy(e.Gateways)
	e.Must(e.WaitUp(e.Ctx))
}

// rehash changes the router's hash, and checks that flows of both IP versions take other next hops.
func (e *ecmp) rehash() {
	e.Helper()
	prev4 := e.nextHops(rig.Shared4)
	prev6 := e.nextHops(rig.Shared6)
	e.Must(e.Rehash())
	if slices.Equal(prev4, e.nextHops(rig.Shared4)) || slices.Equal(prev6, e.nextHops(rig.Shared6)) {
		e.Fatalf("the re-hash has moved no flow of an IP version: %q, %q", prev4, prev6)
	}
}

// nextHops returns the router's routes for some of the client's flows to an address.
func (e *ecmp) nextHops(to netip.Addr) (routes []string) {
	e.Helper()
	from := e.Lab.Host(world.ClientHost).Addr4()
	if to.Is6() {
		from = e.Lab.Host(world.ClientHost).Addr6()
	}
	for port := range 20 {
		query := fmt.Sprintf("route get %v from %v iif eth1 ipproto tcp sport %d dport %d", to, from, 40000+port, world.EchoPort)
		route, err := e.router.Run(e.Ctx, "ip", strings.Fields(query)...)
		e.Must(err)
		routes = append(routes, route)
	}
	return routes
}

// crashAndReboot lets a gateway's machine die, and boots it again. A connection that is busy at the death loses its session
// (docs/GUARANTEES.md), and could not outlive both servers later. So the lasting clients rest then, and further ones talk.
func (e *ecmp) crashAndReboot(g *rig.Gateway) {
	e.Helper()
	const rest = 3 * time.Second // the gateway needs one, and more on an overloaded machine
	visitors := e.dialShared(len(e.someClients()))
	var reboot func()
	e.outlast("death of "+g.Host.Name, visitors, func() {
		time.Sleep(rest * world.Slow)
		e.Gateway = g
		reboot = e.die()
		e.waitServedBy(e.Others(g))
	})
	e.outlast("return of "+g.Host.Name, slices.Concat(visitors, e.someClients()), func() {
		reboot()
		e.announceFrom(g.Host)
		e.waitAllServe()
	})
	for _, c := range visitors {
		e.Must(c.HangUp())
	}
}

// restartGateway stops a gateway cleanly, and starts it when the others have taken its place.
func (e *ecmp) restartGateway(g *rig.Gateway) {
	e.Helper()
	e.Gateway = g
	e.StopGateway()
	e.waitServedBy(e.Others(g))
	e.Must(g.Restart())
	e.waitAllServe()
}

// restartServer follows the recipe for a rolling restart.
func (e *ecmp) restartServer(name string) {
	e.Helper()
	inBothServices := func(command string) {
		for _, service := range []string{"echo4", "echo6"} {
			e.Operate("server", command, service+"/"+name, "--timeout", world.Patience.String())
		}
	}
	inBothServices("drain")
	e.Must(e.Servers[name].Kill())
	e.ServeOn(name, serveBothEchoes)
	inBothServices("ready")
}
