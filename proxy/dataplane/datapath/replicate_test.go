package datapath

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

// The addresses from which the servers get packets. They belong to the active gateway.
var (
	source4 = netip.MustParseAddr("10.2.0.100")
	source6 = netip.MustParseAddr("fd02::100")
)

// secondGateway is the last part of that gateway's own addresses.
const secondGateway = 3

// pair is a lab with two gateways that replicate their connections to each other.
type pair struct {
	*lab
	hosts  [2]*host
	planes [2]*Datapath
	link   sync.RWMutex // a test locks the link to delay the records
}

func newPair(t *testing.T, connections int, change func(*Service)) *pair {
	t.Helper()
	l := newLab(t, true)
	p := &pair{lab: l, hosts: [2]*host{l.gateway, l.addGateway(t, secondGateway)}}
	// At a takeover the data plane drops a response that comes before the other server's reply to the probe. ARP
	// would delay that reply, so a refused connection resolves the addresses now.
	for _, h := range l.server {
		_, _ = p.hosts[1].connect(netip.AddrPortFrom(h.Addr4(), port))
		_, _ = p.hosts[1].connect(netip.AddrPortFrom(h.Addr6(), port))
	}
	for i, h := range p.hosts {
		h.addr(t, "lo", source4.String()+"/32", source6.String()+"/128")
		l.gateway = h
		p.planes[i] = l.load(t, Config{Dir: pinDir(t), Connections: connections, Replicates: true, KeySeed: new([32]byte)})
		l.serve(t, p.planes[i], func(s *Service) {
			if change != nil {
				change(s)
			}
			useSources(s, source4, source6)
		})
		l.admit(t, p.planes[i])
	}
	p.replicate(t)
	p.move(t, 0)
	return p
}

// replicate sends the changed connections of each gateway to the other one until the test ends.
func (p *pair) replicate(t *testing.T) {
	t.Helper()
	stop := make(chan struct{})
	var running sync.WaitGroup
	for i := range p.planes {
		var stream replica.Reader
		from, to := p.planes[i].Replication, p.planes[1-i].Replication
		if err := receiveOn(&stream, from.Snapshot, to.Apply); err != nil {
			t.Fatal(err)
		}
		running.Go(func() {
			for tick := time.Tick(2 * time.Millisecond); ; {
				select {
				case <-stop:
					return
				case <-tick:
				}
				p.link.RLock()
				if err := receiveOn(&stream, from.Changes, to.Apply); err != nil {
					t.Error(err)
				}
				p.link.RUnlock()
			}
		})
	}
	t.Cleanup(func() {
		close(stop)
		running.Wait()
	})
}

// move makes a gateway active: it takes over the services, and gets the packets of the client and the servers.
func (p *pair) move(t *testing.T, to int) {
	t.Helper()
	for id := range uint16(2) {
		if err := errors.Join(p.planes[to].Roles.SetStandby(conn.ServiceShardIn(id, 0), false), p.planes[1-to].Roles.SetStandby(conn.ServiceShardIn(id, 0), true)); err != nil {
			t.Fatal(err)
		}
	}
	p.route(t, to)
}

// handOver is like move, but planned: the successor gets the exact state of the connections of service 0.
func (p *pair) handOver(t *testing.T, to int) {
	t.Helper()
	prev, next := p.planes[1-to], p.planes[to]
	exact := handOver(prev, BootTime()+uint64(timeout))
	labtest.Must(t, prev.Roles.SetStandby(0, true), next.Roles.SetStandby(0, false))
	labtest.Must(t, receive(slices.Values(exact), next.Replication.ApplyHandover))
	p.move(t, to)
	prev.Roles.Pause(0, 0)
}

// route leads the packets of the client and the servers to a gateway.
func (p *pair) route(t *testing.T, to int) {
	t.Helper()
	for _, h := range p.server {
		h.routeVia(t, p.hosts[to], hostPrefix(source4), hostPrefix(source6))
		h.routeVia(t, p.hosts[to], netip.MustParsePrefix("10.1.0.0/24"), netip.MustParsePrefix("fd01::/64"))
	}
	p.client.routeVia(t, p.hosts[to], hostPrefix(vip4), hostPrefix(vip6))
}

// crowdSize is the number of clients. It is small enough for emulated machines; tests in e2e use 1,000.
const crowdSize = 100

// clientGroup is a number of clients of an echo server. Half of them send data all the time.
type clientGroup struct {
	clients sync.WaitGroup
	stop    chan struct{}
	failed  atomic.Int32
	longest atomic.Int64 // longest time that a client has waited for a response, in ns
}

// gather creates a crowd, and returns when all its clients are connected.
func (p *pair) gather(t *testing.T, size int) *clientGroup {
	t.Helper()
	c := &clientGroup{stop: make(chan struct{})}
	var connected sync.WaitGroup
	for i := range size {
		connected.Add(1)
		c.clients.Go(func() {
			if err := p.talk(c, int64(i), connected.Done); err != nil && c.failed.Add(1) < 5 {
				t.Errorf("client %d: %v", i, err)
			}
		})
	}
	connected.Wait()
	return c
}

// talk is one client of the crowd. Clients with an even seed send data only at the beginning and at the end.
func (p *pair) talk(c *clientGroup, seed int64, connected func()) error {
	vip := vip4
	if seed%4 > 1 {
		vip = vip6
	}
	conn, err := p.client.connect(netip.AddrPortFrom(vip, port))
	if err != nil {
		connected()
		return err
	}
	defer conn.Close()
	r := rand.New(rand.NewSource(seed))
	err = exchange(conn, r)
	connected()
	for err == nil {
		wait := time.Duration(r.Intn(200)) * time.Millisecond
		if seed%2 == 0 {
			wait = time.Hour
		}
		select {
		case <-c.stop:
			return exchange(conn, r)
		case <-time.After(wait):
		}
		start := time.Now()
		err = exchange(conn, r)
		for took := int64(time.Since(start)); took > c.longest.Load(); {
			c.longest.Store(took)
		}
	}
	return err
}

// exchange sends random bytes to an echo server and checks the response.
func exchange(conn net.Conn, r *rand.Rand) error {
	sent := make([]byte, 1+r.Intn(5000))
	r.Read(sent)
	got := make([]byte, len(sent))
	if err := conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	if _, err := conn.Write(sent); err != nil {
		return err
	}
	if _, err := io.ReadFull(conn, got); err != nil {
		return err
	}
	if !bytes.Equal(sent, got) {
		return errors.New("got other bytes than were sent")
	}
	return nil
}

// end stops the crowd after each client has received a last response.
func (c *clientGroup) end(t *testing.T) {
	t.Helper()
	close(c.stop)
	c.clients.Wait()
	t.Logf("%d clients failed; longest wait: %v", c.failed.Load(), time.Duration(c.longest.Load()))
}

// Connections continue when the other gateway becomes active, and when the first one becomes active again.
func TestStandbyTakesOver(t *testing.T) {
	for _, source := range []SourceMode{SourceVIP, SourceClient} {
		t.Run(fmt.Sprintf("source=%d", source), func(t *testing.T) {
			p := newPair(t, 4096, func(s *Service) { s.Source = source })
			p.echo(t)
			c := p.gather(t, crowdSize)
			for _, to := range []int{1, 0, 1} {
				time.Sleep(500 * time.Millisecond)
				p.move(t, to)
			}
			time.Sleep(500 * time.Millisecond)
			c.end(t)
		})
	}
}

// openWhileMoving moves the service back and forth while clients open short connections. Each client must get its response.
func (p *pair) openWhileMoving(t *testing.T, connect func(netip.AddrPort) (*net.TCPConn, error), move func(t *testing.T, to int)) {
	t.Helper()
	p.echo(t)
	var clients sync.WaitGroup
	defer clients.Wait()
	// No daemon starts the recoveries, so each takeover can cost a retransmission. The duration bounds the backoff.
	moving, stop := context.WithTimeout(t.Context(), 2*time.Second)
	defer stop()
	for i := range 30 {
		clients.Go(func() {
			for r := rand.New(rand.NewSource(int64(i))); moving.Err() == nil; {
				c, err := connect(service4)
				if err == nil {
					err = exchange(c, r)
					c.Close()
				}
				if err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for to := 1; moving.Err() == nil; to = 1 - to {
		time.Sleep(200 * time.Millisecond)
		move(t, to)
	}
}

// Clients that connect during a handover are neither refused nor left without a response.
func TestOpenDuringHandover(t *testing.T) {
	p := newPair(t, 4096, nil)
	p.openWhileMoving(t, p.client.connect, p.handOver)
}

// Clients that connect just before or after a takeover are served, although records are still on their way. No takeover
// interrupts a handshake here, because the outcome then depends on the segment: see TestMoveWithinHandshake.
func TestOpenAroundTakeover(t *testing.T) {
	p := newPair(t, 4096, nil)
	var handshakes sync.RWMutex
	connect := func(to netip.AddrPort) (*net.TCPConn, error) {
		handshakes.RLock()
		defer handshakes.RUnlock()
		return p.client.connect(to)
	}
	p.openWhileMoving(t, connect, func(t *testing.T, to int) {
		handshakes.Lock()
		defer handshakes.Unlock()
		p.move(t, to)
	})
}

// A connection survives if its record arrives after the takeover. Meanwhile the successor neither resets the client, nor gives
// the connection's slot or port to a new client.
func TestLateRecord(t *testing.T) {
	t.Parallel()
	p := newPair(t, 64, nil)
	p.echo(t)
	echo(t, p.client.dial(t, service4), "shows which slots and ports come next")
	labtest.WaitFor(t, func() bool { return len(p.known(t, 1)) == 1 })
	p.link.Lock()
	deliverRecords := sync.OnceFunc(p.link.Unlock)
	defer deliverRecords()
	late := p.client.dial(t, service4)
	echo(t, late, "before the takeover")

	p.move(t, 1)
	echo(t, p.client.dial(t, service4), "a new client")
	waits(t, late, "before the record")
	deliverRecords()
	expectLine(t, late, "before the record")
}

// Only a handover transfers half-open connections. After a takeover, a client that lacks the SYN-ACK repeats its SYN and is
// served. A client that has the SYN-ACK is reset (docs/GUARANTEES.md).
func TestMoveWithinHandshake(t *testing.T) {
	t.Parallel()
	// Each function drops a segment of the handshake until repair is called.
	dropSYN := func(p *pair) (repair func() error, err error) { return p.server[0].DropArriving("tcp flags syn") }
	dropSYNACK := func(p *pair) (repair func() error, err error) { return p.client.DropArriving("tcp flags syn") }
	dropACK := func(p *pair) (repair func() error, err error) { return p.client.DropLeaving("tcp flags ack") }
	for _, each := range []struct {
		name       string
		move       func(p *pair, t *testing.T, to int)
		drop       func(*pair) (repair func() error, err error)
		getsSYNACK bool // before the move
		want       error
	}{
		{"handover at the SYN", (*pair).handOver, dropSYN, false, nil},
		{"handover at the SYN-ACK", (*pair).handOver, dropSYNACK, false, nil},
		{"handover at the ACK", (*pair).handOver, dropACK, true, nil},
		{"takeover at the SYN", (*pair).move, dropSYN, false, nil},
		{"takeover at the SYN-ACK", (*pair).move, dropSYNACK, false, nil},
		{"takeover at the ACK", (*pair).move, dropACK, true, unix.ECONNRESET},
	} {
		t.Run(each.name, func(t *testing.T) {
			t.Parallel()
			p := newPair(t, 64, nil)
			p.echo(t)
			sendHeartbeats(t, p.planes[1]) // otherwise unknown connections get no RST
			repair, err := each.drop(p)
			labtest.Must(t, err)
			var c *net.TCPConn
			var connecting sync.WaitGroup
			connecting.Go(func() { c, err = p.client.connect(service4) })
			labtest.WaitFor(t, func() bool { return len(p.known(t, 0)) == 1 })
			if each.getsSYNACK {
				connecting.Wait()
			}

			each.move(p, t, 1)
			labtest.Must(t, repair())
			connecting.Wait()
			labtest.Must(t, err)
			defer c.Close()
			if err := exchange(c, rand.New(rand.NewSource(0))); !errors.Is(err, each.want) {
				t.Errorf("the client's request ends with %v, want %v", err, each.want)
			}
		})
	}
}

// Connections continue if the primary server fails at the same moment as the active gateway.
func TestTakeoverWithServerLost(t *testing.T) {
	p := newPair(t, 4096, func(s *Service) { s.HoldLimit = time.Minute })
	for _, d := range p.planes { // without a daemon, gates would open, and a silent primary would stay
		d.table.globals.AliveAt = monotonic() + time.Minute.Milliseconds()
	}
	p.echo(t)
	c := p.gather(t, crowdSize)
	labtest.WaitFor(t, func() bool { return len(p.known(t, 1)) == crowdSize })
	p.server[0].unplug(t)
	p.move(t, 1)
	if err := p.planes[1].Servers.SetServer(0, conn.ServerDown); err != nil {
		t.Fatal(err)
	}
	time.Sleep(500 * time.Millisecond)
	c.end(t)
}

// The new gateway takes the end of the client's data from the servers' acknowledgements, which may include a FIN. It corrects
// that number when the client repeats the FIN, but must not subtract a byte that it has never counted.
func TestCountAfterTakeover(t *testing.T) {
	t.Parallel()
	p := newPair(t, 4096, nil)
	p.startServers(t, func(c net.Conn) {
		defer c.Close()
		_, _ = io.Copy(c, c)
		<-t.Context().Done() // the connection stays in the table
	})
	c := p.client.dial(t, netip.AddrPortFrom(vip4, port))
	echo(t, c, "one")
	labtest.WaitFor(t, func() bool { _, ok := p.known(t, 1)[addrPort(c.LocalAddr())]; return ok })
	p.move(t, 1)
	p.vanish(t, c) // so the client repeats its segment
	raw, err := c.SyscallConn()
	if err == nil {
		err = raw.Control(func(fd uintptr) { _ = unix.Send(int(fd), []byte("two\n"), unix.MSG_MORE) }) // one segment with the FIN
	}
	if err := errors.Join(err, c.CloseWrite()); err != nil {
		t.Fatal(err)
	}
	slot := connectionOf(t, p.planes[1], c).ID.Slot
	labtest.WaitFor(t, func() bool { return p.planes[1].table.entries[slot].read().Conn.Client.Closed != 0 })
	counters, err := p.planes[1].CounterReader.Counters()
	own, total := connectionOf(t, p.planes[1], c).FromClient, counters.Services[0].FromClient
	if most := uint64(len("two\n")); err != nil || own > most || total > most {
		t.Errorf("the connection has counted %d bytes, and its service %d: %v", own, total, err)
	}
}

// connectionOf returns what a data plane knows about a client's connection.
func connectionOf(t *testing.T, d *Datapath, c net.Conn) (found conn.Conn) {
	t.Helper()
	err := d.Queries.Connections(func(x conn.Conn) bool {
		if x.Client.String() == c.LocalAddr().String() {
			found = x
		}
		return true
	})
	if err != nil || !found.Client.IsValid() {
		t.Fatalf("the data plane does not list the connection from %v: %v", c.LocalAddr(), err)
	}
	return found
}

// records returns batches with n connections, as another gateway would send them.
func records(n int) (batches [][]byte) {
	c := newRecordCodec(ownLayout(), replicatedFields)
	var b recordBatch
	b.add(&replica.Batch{Layout: c.layout()})
	for slot := range uint32(n) {
		var e tableEntry
		e.Conn.Phase, e.Conn.Client.Iss, e.Conn.Sent.Iss = conn.PhaseServing, slot, 1
		e.Conn.Leg[0].State, e.Conn.Leg[1].State = conn.LegEstablished, conn.LegEstablished
		e.End[conn.Client].To = conn.RawTuple{Sport: conn.BigEndian(port), Dport: conn.BigEndian(uint16(slot))}
		e.End[conn.Client].To.Src.Word = conn.WordsOf(vip4)
		e.End[conn.Client].To.Dst.Word = conn.WordsOf(netip.AddrFrom4([4]byte{10, 80, byte(slot >> 16), 1}))
		if len(b) >= batchSize {
			batches, b = append(batches, b), nil
		}
		b.addRecord(c.encode(slot, &e, 1000))
	}
	return append(batches, b)
}

func apply(t *testing.T, d *Datapath, batches [][]byte) {
	t.Helper()
	if err := receive(slices.Values(batches), d.Replication.Apply); err != nil {
		t.Fatal(err)
	}
}

// The duration of a takeover does not depend on the number of connections.
func TestTakeoverOfMany(t *testing.T) {
	for _, n := range []int{100, 50_000} {
		p := newPair(t, 1<<16, nil)
		p.echo(t)
		start := time.Now()
		apply(t, p.planes[1], records(n))
		applied := time.Since(start)
		c := p.client.dial(t, netip.AddrPortFrom(vip4, port))
		echo(t, c, "before")
		labtest.WaitFor(t, func() bool { _, ok := p.known(t, 1)[addrPort(c.LocalAddr())]; return ok })
		start = time.Now()
		for id := range uint16(2) {
			if err := p.planes[1].Roles.SetStandby(conn.ServiceShardIn(id, 0), false); err != nil {
				t.Fatal(err)
			}
		}
		took := time.Since(start)
		p.move(t, 1)
		start = time.Now()
		echo(t, c, "after")
		t.Logf("%d connections: applied in %v, taken over in %v; a client's next response took %v", n, applied, took, time.Since(start))
		if n := retransmitted(t, c); n > 0 {
			t.Errorf("the client had to repeat %d segments", n)
		}
		labtest.Within(t, fmt.Sprintf("takeover of %d connections", n), took, 10*time.Millisecond)
	}
}

func addrPort(a net.Addr) netip.AddrPort { return a.(*net.TCPAddr).AddrPort() }

// When a standby gateway applies the active one's snapshot, it removes connections that the snapshot does not contain.
func TestSnapshot(t *testing.T) {
	t.Parallel()
	p := newPair(t, 256, nil)
	p.echo(t)
	p.move(t, 1)
	apply(t, p.planes[0], records(100))
	for range 3 {
		echo(t, p.client.dial(t, netip.AddrPortFrom(vip4, port)), "hello")
	}
	apply(t, p.planes[0], slices.Collect(p.planes[1].Replication.Snapshot))
	if has, want := p.known(t, 0), p.known(t, 1); len(want) != 3 || !maps.Equal(has, want) {
		t.Errorf("the other gateway has %v, want %v", has, want)
	}
}

// known returns the slots of all connections in a gateway's table, by the client's address.
func (p *pair) known(t *testing.T, gateway int) map[netip.AddrPort]uint32 {
	t.Helper()
	all := map[netip.AddrPort]uint32{}
	err := p.planes[gateway].Queries.Connections(func(c conn.Conn) bool {
		all[c.Client] = c.Slot
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// After a takeover, new connections avoid the slots that the former gateway would have used next.
func TestSuccessorOpensElsewhere(t *testing.T) {
	t.Parallel()
	const size = 64
	p := newPair(t, size, nil)
	p.echo(t)
	var slots [2]uint32
	for i := range p.planes {
		p.move(t, i)
		c := p.client.dial(t, netip.AddrPortFrom(vip4, port))
		echo(t, c, "hello")
		labtest.WaitFor(t, func() (known bool) { slots[i], known = p.known(t, 1-i)[addrPort(c.LocalAddr())]; return known })
	}
	if slots[1] != slots[0]+size/2 {
		t.Errorf("the gateways use the slots %v of %d", slots, size)
	}
}

// A standby neither answers nor refuses a client, and its host's firewall is not blamed for that.
func TestStandbyIsSilent(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, nil)
	l.echo(t)
	if err := d.Roles.SetStandby(0, true); err != nil {
		t.Fatal(err)
	}
	refused := make(chan error, 1)
	go func() {
		c, err := l.client.connect(netip.AddrPortFrom(vip4, port))
		if err == nil {
			err = c.Close()
		}
		refused <- err
	}()
	select {
	case err := <-refused:
		t.Fatalf("the client got a response: %v", err)
	case <-time.After(500 * time.Millisecond):
	}
	if n, err := d.CounterReader.Counters(); err != nil || n.Dropped["not_admitted"] > 0 {
		t.Errorf("%v, %v", n.Dropped, err)
	}
	if err := d.Roles.SetStandby(0, false); err != nil {
		t.Fatal(err)
	}
	if err := <-refused; err != nil { // the client has repeated its SYN
		t.Error(err)
	}
}

// If a gateway has no lease, it sends clients of a stateful service nothing, not even a RST.
func TestLease(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.Stateful, s.Leased = true, true })
	l.echo(t)
	lease := func(of time.Duration) {
		t.Helper()
		var now unix.Timespec
		err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now)
		if err = errors.Join(err, d.RuntimeSettings.SetLease(0, uint64(now.Nano()+int64(of)))); err != nil {
			t.Fatal(err)
		}
	}
	if err := d.Services.SetActive(0, 0); err != nil {
		t.Fatal(err)
	}
	lease(time.Hour)
	c := l.client.dial(t, netip.AddrPortFrom(vip4, port))
	echo(t, c, "under a lease")
	lease(0)
	waits(t, c, "without one")
	lease(time.Hour)
	expectLine(t, c, "without one")

	lease(0)
	l.serve(t, d, func(s *Service) { s.Stateful = true })
	echo(t, c, "the gateway has left its cluster")
	l.serve(t, d, func(s *Service) { s.Stateful, s.Leased = true, true })
	waits(t, c, "it has joined one again")

	l.serve(t, d, func(s *Service) { s.Stateful = true })
	older := l.client.dial(t, netip.AddrPortFrom(vip4, port))
	echo(t, older, "opened without a cluster")
	l.serve(t, d, func(s *Service) { s.Stateful, s.Leased = true, true })
	waits(t, older, "it needs the cluster's lease too")
}

func FuzzApply(f *testing.F) {
	f.Add(records(2)[0])
	random := labtest.Rand(f)
	f.Add(slices.Collect(tableOf(random, 2).Replication.Snapshot)[0])
	f.Add(handOver(tableOf(random, 2), 0)[0])
	d := tableOf(random, 4)
	clear(d.table.entries)
	d.Services.byID = map[uint16]Service{0: {Servers: []Server{serverAt(0, vip4)}}}
	d.Services.idsAt = map[netip.Addr][]uint16{vip4: {0}, vip6: {0}}
	f.Fuzz(func(t *testing.T, encoded []byte) {
		if batch, err := new(replica.Reader).Decode(encoded); err == nil {
			_ = d.Replication.Apply(batch)
			_ = d.Replication.ApplyHandover(batch)
		}
	})
}

// If the route has moved before a handover, the standby has forwarded packets that the predecessor's state lacks.
func TestHandoverAfterRoute(t *testing.T) {
	t.Parallel()
	p := newPair(t, 4096, nil)
	p.echo(t)
	c := p.client.dial(t, netip.AddrPortFrom(vip4, port))
	echo(t, c, "at the first gateway")
	labtest.WaitFor(t, func() bool { return len(p.known(t, 1)) == 1 })
	exact := handOver(p.planes[0], 0)
	next := p.planes[1]
	p.move(t, 1)
	if err := next.Roles.SetStandby(0, true); err != nil {
		t.Fatal(err)
	}
	echo(t, c, "at the standby")
	if err := errors.Join(next.Roles.SetStandby(0, false), receive(slices.Values(exact), next.Replication.ApplyHandover)); err != nil {
		t.Fatal(err)
	}
	for slot := range next.Queries.index.liveSlots().all() {
		e := next.table.entries[slot].read() // a late packet may begin its recovery, but only a new response settles that
		if next.table.isForwardedHere(&e) && e.Conn.Takeover == conn.TakeoverSettled {
			t.Error("the predecessor's old state counts as exact")
		}
	}
	echo(t, c, "after the handover")
}

// A gateway hands over because it does not reach a server. The successor must not blame the server for that time.
func TestHandoverRestartsWaits(t *testing.T) {
	t.Parallel()
	p := newPair(t, 64, func(s *Service) { s.Stateful = true })
	p.echo(t)
	prev, next := p.planes[0], p.planes[1]
	labtest.Must(t, prev.Services.SetActive(0, 0), next.Services.SetActive(0, 0))
	prev.RuntimeSettings.SetGate(0, true) // one server will respond alone
	c := p.client.dial(t, netip.AddrPortFrom(vip4, port))
	echo(t, c, "both servers")
	p.server[1].unplug(t)
	echo(t, c, "one server")
	slot := listed(t, prev)[0].Slot
	backup := func(d *Datapath) (lag conn.LegLag, since int64, probes uint8) {
		e := d.table.entries[slot].read()
		leg := e.Conn.Leg[slices.Index(e.Server[:], 1)]
		return leg.Lag, leg.BehindAt, leg.Probes
	}
	labtest.WaitFor(t, func() bool {
		lag, _, probes := backup(prev)
		return lag == conn.LagRepeated && probes > 0
	})

	handedOverAt := planeClock()
	exact := handOver(prev, 0)
	labtest.Must(t, next.Roles.SetStandby(0, false), receive(slices.Values(exact), next.Replication.ApplyHandover))
	if lag, since, probes := backup(next); lag != conn.LagBehind || probes > 0 || since < handedOverAt {
		t.Errorf("the backup has the lag %d since %d, and %d probes; the handover was at %d", lag, since, probes, handedOverAt)
	}
}

// Both gateways are active, and a connection goes on through the second one for a while. The first one must continue it.
func TestRecoveryAfterOverlap(t *testing.T) {
	t.Parallel()
	p := newPair(t, 1024, nil)
	p.echo(t)
	c := p.client.dial(t, netip.AddrPortFrom(vip4, port))
	echo(t, c, "through the first")
	labtest.WaitFor(t, func() bool { return p.planes[1].Queries.ServicesInUse()[0] })
	labtest.Must(t, p.planes[1].Roles.SetStandby(0, false))
	p.route(t, 1)
	echo(t, c, "through the second")
	p.move(t, 0)
	p.planes[0].Replication.RecordOverlap([]conn.ServiceShard{0})
	echo(t, c, "through the first again")
}
