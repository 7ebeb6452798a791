package datapath

import (
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/termination/loads"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// balanceFixture is a lab with one data plane, whose first service has any number of servers. One host has all their addresses.
type balanceFixture struct {
	*lab
	plane   *Datapath
	service Service
}

func newBalanceFixture(t *testing.T) *balanceFixture {
	l := newLab(t, true)
	l.server[0].run(t, "ip route add local 10.74.0.0/16 dev lo")
	l.gateway.run(t, "ip route add 10.74.0.0/16 via 10.2.0.11")
	l.client.run(t, "ip route add local 10.75.0.0/16 dev lo")
	l.gateway.run(t, "ip route add 10.75.0.0/16 via 10.1.0.2")
	f := &balanceFixture{lab: l, plane: l.load(t, Config{Dir: pinDir(t), Connections: 2048})}
	l.serve(t, f.plane, nil)
	l.admit(t, f.plane)
	l.echo(t)
	f.service = f.plane.Services.byID[0]
	return f
}

// The keys of servers.
var (
	regular = weighted(1)
	backup  = configs.Server{Weight: 1, Backup: true}
)

func weighted(weight int) configs.Server { return configs.Server{Weight: weight} }
func limitedTo(legs int) configs.Server  { return configs.Server{Weight: 1, MaxConn: legs} }

// set replaces the service. The servers get the last IDs, so that these differ from their indexes.
func (f *balanceFixture) set(t *testing.T, s Service, servers ...configs.Server) {
	t.Helper()
	s.Destinations = f.service.Destinations
	s.Ports = f.service.Ports
	for i, keys := range servers {
		keys.Name = fmt.Sprint("s", i)
		keys.Address = netip.AddrFrom4([4]byte{10, 74, 1, byte(i)})
		s.Servers = append(s.Servers, Server{Server: catalog.Server{Server: keys, ID: farmID(i)}, Source: f.service.Servers[0].Source})
		f.setState(t, i, conn.ServerUp)
	}
	if err := f.plane.Services.SetServices([]Service{s}); err != nil {
		t.Fatal(err)
	}
}

func farmID(index int) uint16 { return maxServerID - 1 - uint16(index) }

func (f *balanceFixture) setState(t *testing.T, server int, state conn.ServerState) {
	t.Helper()
	if err := f.plane.Servers.SetServer(farmID(server), state); err != nil {
		t.Fatal(err)
	}
}

// begin connects from the client address with a number. The result arrives when the servers have answered a line.
func (f *balanceFixture) begin(t *testing.T, client int) <-chan net.Conn {
	from := &net.TCPAddr{IP: net.IPv4(10, 75, byte(client>>8), byte(client))}
	served := make(chan net.Conn, 1)
	go func() {
		var c net.Conn
		err := f.client.Do(func() (err error) {
			c, err = (&net.Dialer{LocalAddr: from, KeepAlive: -1}).DialContext(t.Context(), "tcp", service4.String())
			return err
		})
		if err != nil {
			close(served)
			return
		}
		t.Cleanup(func() { abort(c) })
		_, _ = c.Write([]byte{1})
		if _, err := c.Read(make([]byte, 1)); err == nil {
			served <- c
		}
		close(served)
	}()
	return served
}

func abort(c net.Conn) {
	_ = c.(*net.TCPConn).SetLinger(0) // both fail only if it is closed already
	_ = c.Close()
}

func served(t *testing.T, pending <-chan net.Conn) (c net.Conn) {
	t.Helper()
	select {
	case c = <-pending:
	case <-time.After(timeout):
	}
	if c == nil {
		t.Fatal("a connection is not served")
	}
	return c
}

// open opens n connections, one after the other, from as many addresses.
func (f *balanceFixture) open(t *testing.T, n int) (all []net.Conn) {
	t.Helper()
	for client := range n {
		all = append(all, served(t, f.begin(t, client+1)))
	}
	return all
}

// end resets connections, and waits until the data plane has seen that.
func (f *balanceFixture) end(t *testing.T, all ...net.Conn) {
	t.Helper()
	left := f.established() - len(all)
	for _, c := range all {
		abort(c)
	}
	labtest.WaitFor(t, func() bool { return f.established() <= left })
}

func (f *balanceFixture) established() int {
	return int(atomic.LoadUint32(&f.plane.table.loads.Service[0].Established))
}

// spread returns how many of some connections have their primary at each server, and how many their second leg.
func (f *balanceFixture) spread(t *testing.T, all []net.Conn) (primaries, seconds []int) {
	t.Helper()
	isWanted := map[netip.AddrPort]bool{}
	for _, c := range all {
		isWanted[unmapped(c.LocalAddr())] = true
	}
	servers := len(f.plane.Services.byID[0].Servers)
	primaries, seconds = make([]int, servers), make([]int, servers)
	err := f.plane.Queries.Connections(func(c conn.Conn) bool {
		for i, leg := range c.Legs {
			switch index := farmID(0) - leg.Server; {
			case !isWanted[c.Client]:
			case i == c.Primary:
				primaries[index]++
			default:
				seconds[index]++
			}
		}
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
	return primaries, seconds
}

// wantSpread opens as many connections as `primaries` says, and checks their servers. nil: any second legs will do.
func (f *balanceFixture) wantSpread(t *testing.T, primaries, seconds []int) []net.Conn {
	t.Helper()
	n := 0
	for _, each := range primaries {
		n += each
	}
	all := f.open(t, n)
	gotPrimaries, gotSeconds := f.spread(t, all)
	if !slices.Equal(gotPrimaries, primaries) || seconds != nil && !slices.Equal(gotSeconds, seconds) {
		t.Errorf("primaries %v and second legs %v, want %v and %v", gotPrimaries, gotSeconds, primaries, seconds)
	}
	return all
}

// waits begins a connection, and returns when the data plane has dropped one of its packets for a reason.
func (f *balanceFixture) waits(t *testing.T, client int, reason string) <-chan net.Conn {
	t.Helper()
	before, pending := drops(t, f.plane, reason), f.begin(t, client)
	labtest.WaitFor(t, func() bool { return drops(t, f.plane, reason) > before })
	return pending
}

func TestChoiceOfServers(t *testing.T) {
	t.Parallel()
	f := newBalanceFixture(t)
	oneLeg, twoLegs := Service{Legs: 1, Balance: configs.BalanceRoundRobin}, Service{Legs: 2, Balance: configs.BalanceRoundRobin}
	run := func(name string, test func(t *testing.T)) {
		t.Run(name, test)
		labtest.WaitFor(t, func() bool { return f.established() == 0 })
		*f.plane.table.loads = planeLoadTable{} // each test begins at the first turn
	}
	run("weights", func(t *testing.T) {
		f.set(t, oneLeg, weighted(4), weighted(2), weighted(1), weighted(0), backup)
		f.wantSpread(t, []int{12, 6, 3, 0, 0}, nil)
	})
	run("a returning server gets no burst", func(t *testing.T) {
		f.set(t, oneLeg, regular, regular)
		f.setState(t, 1, conn.ServerDown)
		f.wantSpread(t, []int{20, 0}, nil)
		f.setState(t, 1, conn.ServerUp)
		f.wantSpread(t, []int{4, 5}, nil)
	})
	run("second legs spread too", func(t *testing.T) {
		f.set(t, twoLegs, regular, regular, regular, regular)
		f.wantSpread(t, []int{5, 5, 5, 5}, []int{5, 5, 5, 5})
	})
	run("backup servers", func(t *testing.T) {
		f.set(t, Service{Legs: 2, Balance: configs.BalancePrimary}, backup, regular, regular)
		f.wantSpread(t, []int{0, 2, 0}, []int{0, 0, 2})
		f.setState(t, 1, conn.ServerDown)
		f.wantSpread(t, []int{0, 0, 2}, []int{2, 0, 0})
		f.setState(t, 2, conn.ServerDown)
		f.wantSpread(t, []int{2, 0, 0}, []int{0, 0, 0})
	})
	run("backup servers count in their order", func(t *testing.T) {
		f.set(t, twoLegs, regular, backup, backup, backup)
		f.wantSpread(t, []int{3, 0, 0, 0}, []int{0, 3, 0, 0})
		f.setState(t, 0, conn.ServerDown)
		f.wantSpread(t, []int{0, 3, 0, 0}, []int{0, 0, 3, 0})
	})
	run("allbackups", func(t *testing.T) {
		f.set(t, Service{Legs: 1, Balance: configs.BalanceRoundRobin, AllBackups: true}, backup, backup)
		f.wantSpread(t, []int{2, 2}, nil)
	})
	run("leastconn", func(t *testing.T) {
		f.set(t, Service{Legs: 1, Balance: configs.BalanceLeastConn}, weighted(1), weighted(2), weighted(1))
		f.setState(t, 2, conn.ServerDrained)
		f.wantSpread(t, []int{4, 8, 0}, nil)
		f.setState(t, 2, conn.ServerUp)
		f.wantSpread(t, []int{0, 0, 4}, nil)
		f.wantSpread(t, []int{1, 2, 1}, nil)
	})
	run("leastconn with two legs", func(t *testing.T) {
		f.set(t, Service{Legs: 2, Balance: configs.BalanceLeastConn}, regular, regular)
		f.wantSpread(t, []int{5, 5}, []int{5, 5})
	})
	run("256 servers", func(t *testing.T) {
		f.set(t, twoLegs, slices.Repeat([]configs.Server{regular}, MaxServers)...)
		each := slices.Repeat([]int{1}, MaxServers)
		f.wantSpread(t, each, each)
	})
	run("source with weights", func(t *testing.T) {
		const clients = 600
		shares := []float64{0.1, 0.3, 0.6}
		f.set(t, Service{Legs: 1, Balance: configs.BalanceSource}, weighted(10), weighted(30), weighted(60))
		primaries, _ := f.spread(t, f.open(t, clients))
		for i, share := range shares { // the hash is the same in each run
			if deviation := math.Sqrt(clients * share * (1 - share)); math.Abs(float64(primaries[i])-clients*share) > 3*deviation {
				t.Errorf("primaries %v, want the shares %v", primaries, shares)
			}
		}
	})
}

// At each limit a client waits, and is served when there is room.
func TestLimits(t *testing.T) {
	t.Parallel()
	f := newBalanceFixture(t)
	run := func(name string, test func(t *testing.T)) {
		t.Run(name, test)
		labtest.WaitFor(t, func() bool { return f.established() == 0 })
	}
	run("server", func(t *testing.T) {
		f.set(t, Service{Legs: 1, Balance: configs.BalanceRoundRobin}, limitedTo(1), limitedTo(3), backup)
		all := f.wantSpread(t, []int{1, 3, 0}, nil)
		pending := f.waits(t, 9, "server_full")
		f.end(t, all[0])
		served(t, pending)
	})
	run("the first backup server", func(t *testing.T) {
		f.set(t, Service{Legs: 1}, configs.Server{Weight: 1, Backup: true, MaxConn: 1}, backup)
		f.wantSpread(t, []int{1, 0}, nil)
		f.waits(t, 9, "server_full")
	})
	run("second leg", func(t *testing.T) {
		f.set(t, Service{Legs: 2}, regular, limitedTo(1), configs.Server{Weight: 1, Backup: true, MaxConn: 1})
		f.wantSpread(t, []int{3, 0, 0}, []int{0, 1, 1})
	})
	run("stateful", func(t *testing.T) {
		f.set(t, Service{Legs: 2, Stateful: true}, regular, limitedTo(1))
		if err := f.plane.Services.SetActive(0, farmID(0)); err != nil {
			t.Fatal(err)
		}
		f.wantSpread(t, []int{1, 0}, []int{0, 1})
		f.waits(t, 9, "service_full")
	})
	run("client, set later", func(t *testing.T) {
		f.set(t, Service{Legs: 2}, regular, regular)
		first := served(t, f.begin(t, 1))
		f.set(t, Service{Legs: 2, MaxConnPerClient: 2}, regular, regular)
		f.plane.Queries.index.refresh(nil)
		served(t, f.begin(t, 1))
		pending := f.waits(t, 1, "client_full")
		served(t, f.begin(t, 2))
		f.end(t, first)
		served(t, pending)
	})
	run("half-open connections keep nobody out", func(t *testing.T) {
		f.set(t, Service{Legs: 2, MaxConn: 2}, limitedTo(2), limitedTo(2))
		f.beginHandshakes(t, 20000, 20009)
		before := drops(t, f.plane, "service_full") + drops(t, f.plane, "server_full")
		f.open(t, 2)
		if now := drops(t, f.plane, "service_full") + drops(t, f.plane, "server_full"); now != before {
			t.Errorf("%d packets were dropped", now-before)
		}
	})
	for reason, limited := range map[string]struct {
		service Service
		server  configs.Server
	}{
		"service_full": {Service{Legs: 2, MaxConn: 3}, regular},
		"client_full":  {Service{Legs: 1, MaxConnPerClient: 3}, regular},
		"server_full":  {Service{Legs: 1}, limitedTo(3)},
	} {
		run("handshakes compete: "+reason, func(t *testing.T) {
			f.set(t, limited.service, slices.Repeat([]configs.Server{limited.server}, limited.service.Legs)...)
			f.compete(t, reason)
		})
	}
}

// beginTogether lets n connections open before any of them has its SYN-ACK. They arrive in the order in which they are served.
func (f *balanceFixture) beginTogether(t *testing.T, n int) <-chan net.Conn {
	opened := func() uint64 {
		counters, _ := f.plane.CounterReader.Counters()
		return counters.Connections
	}
	f.client.run(t, `nft 'table inet late { chain in { type filter hook input priority 0; ip daddr 10.75.0.1 drop; }; }'`)
	openedBefore := opened()
	results := make(chan net.Conn, n)
	for range cap(results) {
		pending := f.begin(t, 1)
		go func() { results <- <-pending }()
	}
	labtest.WaitFor(t, func() bool { return opened() == openedBefore+uint64(n) })
	f.client.run(t, "nft delete table inet late")
	return results
}

// compete lets five clients open for three places.
func (f *balanceFixture) compete(t *testing.T, reason string) {
	droppedBefore := drops(t, f.plane, reason)
	results := f.beginTogether(t, 5)
	winners := []net.Conn{served(t, results), served(t, results), served(t, results)}
	labtest.WaitFor(t, func() bool { return drops(t, f.plane, reason) >= droppedBefore+2 })
	if len(results) > 0 {
		t.Fatal("more than three clients are served")
	}
	abort(winners[0])
	abort(winners[1])
	served(t, results)
	served(t, results)
}

// wantCounts waits until the counts of a data plane's first service, its first two servers and all clients are as given.
func wantCounts(t *testing.T, d *Datapath, connections, legs0, legs1 int) {
	t.Helper()
	labtest.WaitFor(t, func() bool {
		d.Queries.index.refresh(nil)
		var index uint32
		var cells [clientCells]uint64
		ofClients := 0
		for all := d.objs.Clients.Iterate(); all.Next(&index, &cells); {
			for _, cell := range cells {
				ofClients += int(cell & 0xffffff)
			}
		}
		got := []int{int(atomic.LoadUint32(&d.table.loads.Service[0].Established)), ofClients, d.Servers.Legs(0), d.Servers.Legs(1)}
		return slices.Equal(got, []int{connections, connections, legs0, legs1})
	})
}

// The counts follow connections through reused slots, a lost leg, a takeover and a new table.
func TestCountsStayExact(t *testing.T) {
	t.Parallel()
	limited := func(s *Service) { s.MaxConnPerClient = 100 }
	p := newPair(t, 16, limited)
	p.echo(t)
	var open []net.Conn
	for i := range 40 {
		c := p.client.dial(t, service4)
		if echo(t, c, "hello"); i%10 == 0 {
			open = append(open, c)
		} else {
			hangUp(t, c)
		}
	}
	wantCounts(t, p.planes[0], 4, 4, 4)
	wantCounts(t, p.planes[1], 4, 4, 4)

	p.move(t, 1)
	d := p.planes[1]
	echo(t, open[0], "after the takeover")
	abort(open[0])
	if err := errors.Join(d.Servers.SetServer(1, conn.ServerOut), d.Rechecks.Recheck(0)); err != nil {
		t.Fatal(err)
	}
	for _, c := range open[1:] {
		echo(t, c, "with one server")
	}
	wantCounts(t, d, 3, 3, 0)
	wantCounts(t, p.planes[0], 3, 3, 0)

	larger := d.cfg
	larger.Connections, p.gateway = 1000, p.hosts[1]
	d = p.load(t, larger)
	wantCounts(t, d, 3, 3, 0)
	abort(open[1])
	wantCounts(t, d, 2, 2, 0)
}

// A worker reads the counts. A leg to a re-encryptor and the re-encryptor's own connection count once.
func TestLoadsOfWorkers(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.Servers[0].MaxConn, s.Servers[1].MaxConn = 1, 1 })
	w := newWorker(t, l.gateway, d, conn.TerminationReencryptors)
	l.echo(t)
	file, err := fileOf(d.objs.Loads)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	table, err := loads.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	c := w.dial(t, serviceTicket(realClientAt(service4, 40000)))
	echo(t, c, "hello")
	labtest.WaitFor(t, func() bool { return table.Legs(0) == 1 && table.Legs(1) == 1 && table.Legs(2) == 0 })
	hangUp(t, c)
	labtest.WaitFor(t, func() bool { return table.Legs(0) == 0 && table.Legs(1) == 0 })
}

// The data plane begins no join at a full server, and counts a leg that joins.
func TestJoinObeysLimit(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.HasSession, s.Servers[1].MaxConn = true, 1 })
	l.startServers(t, answerWithLogin)
	set, results := l.startJoiner(t, d, 2, loginSession)
	set(0, conn.ServerUp)
	set(1, conn.ServerUp)
	login := func() *net.TCPConn {
		c := l.client.dial(t, service4)
		fmt.Fprintln(c, "login")
		expectLine(t, c, "5")
		return c
	}
	first := login()
	labtest.WaitFor(t, func() bool { return d.Servers.Legs(1) == 1 })
	login()
	labtest.WaitFor(t, func() bool { return drops(t, d, "server_full") > 0 })
	hangUp(t, first)
	expectJoin(t, results, 1)
	if d.Servers.Legs(0) != 1 || d.Servers.Legs(1) != 1 {
		t.Errorf("the servers have %d and %d legs, want one each", d.Servers.Legs(0), d.Servers.Legs(1))
	}
}
