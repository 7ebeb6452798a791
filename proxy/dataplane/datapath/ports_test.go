package datapath

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/dataplane/datapath/netdev"
	"sttcp/proxy/types/conn"
)

var (
	firstSource  = netip.MustParseAddr("10.2.0.1")
	secondSource = netip.MustParseAddr("10.2.0.104")
)

// openWithPorts is like open, for a data plane whose source addresses have few ports. The gateway also has secondSource.
func (l *lab) openWithPorts(t *testing.T, ports uint32, change func(*Service)) *Datapath {
	t.Helper()
	l.gateway.addr(t, "eth1", secondSource.String()+"/32")
	d := l.load(t, Config{Dir: pinDir(t), Connections: 256, fewerPorts: ports, hasNoReserve: true})
	l.serve(t, d, change)
	l.admit(t, d)
	return d
}

func withSecondSource(s *Service) {
	for i := range s.Servers {
		if s.Servers[i].Address.Is4() {
			s.Servers[i].MoreSources = []netip.Addr{secondSource}
		}
	}
}

func (l *lab) dialMany(t *testing.T, n int, to netip.AddrPort) (all []*net.TCPConn) {
	t.Helper()
	for range n {
		c := l.client.dial(t, to)
		echo(t, c, "hello")
		all = append(all, c)
	}
	return all
}

// entryOfClient returns the entry of a client's connection.
func entryOfClient(t *testing.T, d *Datapath, c net.Conn) tableEntry {
	t.Helper()
	for slot := range d.table.entries {
		e := d.table.entries[slot].read()
		if from, _ := e.RealClientAddrs(); e.IsLive() && from == addrPort(c.LocalAddr()) {
			return e
		}
	}
	t.Fatalf("the table lacks %v", c.LocalAddr())
	return tableEntry{}
}

func establishedPorts(d *Datapath, source netip.Addr) uint32 {
	return d.Services.ports.portRanges[source].EstablishedCount
}

// The time for which a port range stays does not begin anew with each daemon, or frequent reloads would keep all port ranges for ever.
func TestPortRangesAgeThroughReloads(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, withSecondSource)
	lastNeed := time.Now().Add(-portRangeKeptFor / 2)
	labtest.Must(t, d.Services.ports.dropUnusedPortRanges(lastNeed))
	pin, err := os.Stat(d.Services.ports.pin(secondSource))
	labtest.Must(t, err)
	if pin.ModTime().Sub(lastNeed).Abs() < portRangeKeptFor {
		t.Error("the pin has the wall clock's time, so a step of that clock would change the port range's age")
	}

	d = l.load(t, d.cfg)
	l.serve(t, d, nil)
	hasPortRangeAfter := func(age time.Duration) bool {
		labtest.Must(t, d.Services.ports.dropUnusedPortRanges(lastNeed.Add(age)))
		return d.Services.ports.portRangeOf(secondSource) != nil
	}
	if !hasPortRangeAfter(portRangeKeptFor - time.Second) {
		t.Error("the port range of the former source address has gone early")
	}
	if hasPortRangeAfter(portRangeKeptFor + time.Second) {
		t.Error("the port range of the former source address stays")
	}
}

// Each source address adds its ports, also if the next daemon adds it. A full address keeps no other virtual IP's clients
// out, and the data plane finds the one port that becomes free.
func TestSourceAddressesAddPorts(t *testing.T) {
	t.Parallel()
	const ports = wordSlots + 6
	l := newLab(t, true)
	d := l.openWithPorts(t, ports, nil)
	l.echo(t)
	all := l.dialMany(t, ports, service4)
	_, err := l.client.connect(service4)
	wantRefusal(t, d, err, "no_port")
	if free := d.Services.ports.freeShare(); free != 0 {
		t.Errorf("the share of free ports is %v", free)
	}
	all = append(all, l.dialMany(t, 3, netip.AddrPortFrom(vip6, port))...)

	d = l.load(t, d.cfg)
	l.serve(t, d, withSecondSource)
	added := l.dialMany(t, ports, service4)
	if _, err := l.client.connect(service4); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Fatalf("one more connection: %v, want a refusal", err)
	}
	for _, leaving := range []int{ports - 1, 3, wordSlots} {
		hangUp(t, all[leaving])
		labtest.WaitFor(t, func() bool { return establishedPorts(d, firstSource) < ports })
		all[leaving] = l.dialMany(t, 1, service4)[0]
	}

	l.serve(t, d, nil) // the port range stays for its connections
	later := time.Now().Add(2 * portRangeKeptFor)
	if err := d.Services.ports.dropUnusedPortRanges(later); err != nil {
		t.Fatal(err)
	}
	for _, c := range added {
		echo(t, c, "still there")
	}
	if n, err := d.Commands.ResetFrom(secondSource); n != ports || err != nil {
		t.Fatalf("%d connections are reset: %v", n, err)
	}
	for _, c := range added {
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Fatalf("a client of the removed address reads %v, want a reset", err)
		}
	}
	err = d.Services.ports.dropUnusedPortRanges(later.Add(2 * portRangeKeptFor))
	if pins, _ := filepath.Glob(d.Services.ports.pinPrefix + "*"); err != nil || len(pins) != 2 {
		t.Errorf("the port ranges %v remain (%v), want one for each IP version", pins, err)
	}
	for _, c := range all {
		echo(t, c, "still there")
	}
}

// The servers close first, so they are in TIME-WAIT when the only port is used again, from another slot.
func TestPortKeepsItsNumbers(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.openWithPorts(t, 1, nil)
	l.client.do(t, func() error { _, err := netdev.SetSysctl("net/ipv4/tcp_timestamps", "0"); return err })
	l.startServers(t, func(c net.Conn) { _, _ = io.CopyN(c, c, int64(len("hello\nbye\n"))) })
	var lastSeq uint32
	for round := range 30 {
		c := l.dialMany(t, 1, service4)[0]
		e := entryOfClient(t, d, c)
		if first := e.Conn.Client.Iss + e.Conn.Leg[0].ToServer.After; round > 0 && !conn.Before(lastSeq, first) {
			t.Fatalf("the servers get a SYN with %d, but remember %d", first, lastSeq)
		}
		lastSeq = e.LastSeq
		echo(t, c, "bye")
		if _, err := c.Read(make([]byte, 1)); err != io.EOF {
			t.Fatalf("the client reads %v, want the end", err)
		}
		c.Close()
		labtest.WaitFor(t, func() bool { return establishedPorts(d, firstSource) == 0 })
	}
}

// A flood of SYNs takes all ports of a table that has many free slots. It displaces no established connection, and keeps no
// client out.
func TestFloodTakesAllPorts(t *testing.T) {
	t.Parallel()
	const ports, established = 40, 4
	l := newLab(t, true)
	d := l.openWithPorts(t, ports, nil)
	l.echo(t)
	all := l.dialMany(t, established, service4)
	l.beginHandshakes(t, 2000, 2099)
	all = append(all, l.dialMany(t, 2, service4)...)
	for _, c := range all {
		echo(t, c, "still there")
	}
	live := 0
	for slot := range d.table.entries {
		e := d.table.entries[slot].read()
		live += int(conn.Flag(e.IsLive()))
	}
	if live != ports {
		t.Errorf("%d connections share %d ports", live, ports)
	}
}

// A connection has a port for each source address that its servers need, here one of each IP version. A join takes
// the port that is missing.
func TestLegsWithDifferentSources(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.openWithPorts(t, 2, func(s *Service) {
		s.HasSession = true
		if s.ID == 0 {
			s.Servers[1].Address, s.Servers[1].Source = netip.MustParseAddr("10.2.0.12"), secondSource
		} else {
			s.Servers[0].Address, s.Servers[0].Source = netip.MustParseAddr("10.2.0.11"), firstSource
		}
	})
	l.startServers(t, answerWithLogin)
	set, results := l.startJoiner(t, d, 2, loginSession)
	ask := func(c net.Conn) {
		t.Helper()
		if _, err := io.WriteString(c, "login\n"); err != nil {
			t.Fatal(err)
		}
		expectLine(t, c, "5")
	}
	mixed := l.client.dial(t, netip.AddrPortFrom(vip6, port))
	ask(mixed)
	if e := entryOfClient(t, d, mixed); !e.HasLeg(0) || !e.HasLeg(1) || len(e.sourcesWithPorts()) != 2 {
		t.Fatalf("the legs have the sources %v", e.sourcesWithPorts())
	}
	hangUp(t, mixed)

	set(0, conn.ServerUp)
	set(1, conn.ServerOut)
	c := l.client.dial(t, service4)
	ask(c)
	set(1, conn.ServerUp)
	expectJoin(t, results, 1)
	if n := establishedPorts(d, secondSource); n != 1 {
		t.Errorf("the joined leg's address has %d established ports", n)
	}
	set(0, conn.ServerOut)
	ask(c)
	hangUp(t, c)
	labtest.WaitFor(t, func() bool { return establishedPorts(d, firstSource)+establishedPorts(d, secondSource) == 0 })
}

// A standby that leaves out a record would reset that connection at a takeover.
func TestRecordWaitsForLockedEntry(t *testing.T) {
	d := tableOf(labtest.Rand(t), wordSlots)
	record := d.table.entries[0]
	record.TakeoverEpoch, record.Conn.Phase = otherEpoch, conn.PhaseRecovering
	clear(d.table.entries)
	d.table.globals.Standby[0] = 1
	e := &d.table.entries[0]
	e.lock()
	time.AfterFunc(100*time.Millisecond, e.unlock) // as if a hypervisor had paused the processor that handles a packet
	d.Replication.write(0, &record, nil)
	if got := e.read(); !got.IsLive() {
		t.Error("the record was left out")
	}
}

// A standby's ports follow the records, in whichever order the slots come. After a takeover, a late record takes no port
// from a connection of this gateway.
func TestRecordsClaimPorts(t *testing.T) {
	d := tableOf(labtest.Rand(t), wordSlots)
	template, b := d.table.entries[0], d.Services.ports.portRanges[vip4]
	clear(d.table.entries)
	d.table.globals.Standby[0] = 1
	const place, isEstablished, hasEnded = 7, conn.PhaseRecovering, conn.PhaseClosed
	write := func(slot, place uint32, state conn.Phase) {
		e := template
		e.TakeoverEpoch, e.Conn.Phase, e.Conn.Client.Iss = otherEpoch, state, slot<<16|place
		e.End[0].To.Sport, e.End[1].To.Sport = conn.BigEndian(firstPort+uint16(place)), conn.BigEndian(firstPort+uint16(place))
		d.Replication.write(slot, &e, nil)
	}
	want := func(what string, slot, established uint32) {
		t.Helper()
		if owner := b.Port[place].Owner - 1; owner != slot || b.EstablishedCount != established {
			t.Fatalf("%s: slot %d has the port and %d ports are established, want %d and %d", what, owner, b.EstablishedCount, slot, established)
		}
	}
	write(9, place, isEstablished)
	want("a new connection", 9, 1)
	if b.Next != place+portRangePorts/2 {
		t.Errorf("the search begins at port %d, near the other gateway's %d", b.Next, place)
	}
	write(3, place, isEstablished)
	write(9, place, hasEnded)
	want("the next connection overtakes the end", 3, 1)
	write(3, place+1, isEstablished)
	want("the slot is used again", 3, 1)
	write(4, place, isEstablished)
	d.table.globals.Standby[0], d.table.entries[4].TakeoverEpoch = 0, d.table.globals.TakeoverEpoch[0]
	write(5, place, isEstablished)
	want("a late record", 4, 2)
}

// A standby whose configuration has another `source` makes no port range for each client's address.
func TestRecordKeepsItsSourceMode(t *testing.T) {
	d := tableOf(labtest.Rand(t), 1)
	e := d.table.entries[0]
	e.End[0].To = conn.RawTuple{}
	e.End[1].To.Src, e.End[1].To.Sport = e.End[conn.Client].To.Dst, conn.BigEndian(firstPort)
	e.End[conn.Client].To.Dport, e.End[1].To.Dport = conn.BigEndian(firstPort), conn.BigEndian(port)
	if !d.Replication.localize(&e) || len(e.sourcesWithPorts()) > 0 {
		t.Errorf("the connection needs the port ranges of %v", e.sourcesWithPorts())
	}
}

// Synthetic clients fill all ports of 33 source addresses, and the data plane finds the last free ones. Only with STTCP_FULL=1
// are these a million.
func TestManySourceAddresses(t *testing.T) {
	const addresses, few = 33, 1000
	ports := uint32(100)
	if labtest.Full() {
		ports = portRangePorts
	}
	many := addresses * int(ports)
	s := newPacketFixture(t, few)
	s.connectMore(few)
	t.Logf("a packet with SourceClient: %v", s.packetCost(few))

	s = newPacketFixture(t, many+few)
	s.load(Config{Dir: s.cfg.Dir, Connections: s.cfg.Connections, fewerPorts: ports, hasNoReserve: true})
	service, pool := s.Services.byID[0], []netip.Addr{secondSource}
	for len(pool) < addresses {
		pool = append(pool, pool[len(pool)-1].Next())
	}
	service.Source = SourceVIP
	for i := range service.Servers {
		service.Servers[i].Source, service.Servers[i].MoreSources = pool[0], pool[1:]
	}
	if err := s.Services.SetServices([]Service{service}); err != nil {
		t.Fatal(err)
	}
	costOf := func(n int) time.Duration {
		return s.cost(func() (err error) {
			for range n {
				err = errors.Join(err, s.connect())
			}
			return err
		}) / time.Duration(n)
	}
	first := costOf(few)
	t.Logf("a packet with SourceVIP: %v", s.packetCost(few))
	s.connectMore(many - few - 100)
	t.Logf("a connection: %v at first, %v for the last 100 of %d", first, costOf(100), many)
	s.wantFull()
	for _, n := range []int{0, many / 2} {
		s.reset(n, n+1)
		t.Logf("a connection for the only free port: %v", costOf(1))
	}
	s.wantFull()
	s.wantServed(many-few, many+2)
}
