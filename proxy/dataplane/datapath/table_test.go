package datapath

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/dataplane/datapath/relay"
	"sttcp/proxy/types/conn"
)

var service4 = netip.AddrPortFrom(vip4, port)

// maintain runs Maintain until the test ends.
func maintain(t *testing.T, d *Datapath) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { d.Housekeeping.Maintain(ctx, nil, func(err error) { t.Error(err) }) })
	t.Cleanup(func() { cancel(); running.Wait() })
}

// dialFrom connects from a port, or returns why that has failed. The connection ends with a RST, so the port is free again.
func (h *host) dialFrom(t *testing.T, from int, to netip.AddrPort) (c *net.TCPConn, err error) {
	t.Helper()
	reuse := func(_, _ string, raw syscall.RawConn) (err error) {
		control := raw.Control(func(fd uintptr) { err = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1) })
		return errors.Join(control, err)
	}
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{Port: from}, Timeout: timeout, KeepAlive: -1, Control: reuse}
	err = h.Do(func() error {
		conn, err := dialer.Dial("tcp", to.String())
		if err != nil {
			return err
		}
		c = conn.(*net.TCPConn)
		t.Cleanup(func() { c.Close() })
		return c.SetLinger(0)
	})
	return c, err
}

// fillTable opens a connection in each slot.
func (l *lab) fillTable(t *testing.T, d *Datapath) (all []*net.TCPConn) {
	t.Helper()
	for range d.table.entries {
		c := l.client.dial(t, service4)
		echo(t, c, "hello")
		all = append(all, c)
	}
	return all
}

func wantRefusal(t *testing.T, d *Datapath, err error, reason string) {
	t.Helper()
	if !errors.Is(err, syscall.ECONNREFUSED) {
		t.Fatalf("the new connection: %v, want a refusal", err)
	}
	if n, err := d.CounterReader.Counters(); err != nil || n.Dropped[reason] != 1 {
		t.Errorf("drops: %v (%v), want one %s", n.Dropped, err, reason)
	}
}

// age makes the connections in the first slots seem older.
func age(t *testing.T, d *Datapath, slots int, by time.Duration) {
	t.Helper()
	for slot := range uint32(slots) {
		e := &d.table.entries[slot]
		e.lock()
		e.SeenAt -= by.Milliseconds()
		e.Conn.Client.CheckedAt -= by.Milliseconds()
		e.unlock()
		d.table.bitmaps.touch(slot)
	}
}

// A full table refuses the new connection, however long the others have been idle. It finds the one slot that becomes free.
func TestFullTable(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.load(t, Config{Dir: pinDir(t), Connections: 300, hasNoReserve: true})
	l.serve(t, d, nil)
	l.admit(t, d)
	r := l.events(t, d)
	l.echo(t)
	all := l.fillTable(t, d)
	age(t, d, len(all), time.Hour)
	_, err := l.client.connect(service4)
	wantRefusal(t, d, err, "table_full")
	const leaving = 250
	if err := errors.Join(all[leaving].SetLinger(0), all[leaving].Close()); err != nil {
		t.Fatal(err)
	}
	<-r.ended
	all[leaving] = l.client.dial(t, service4)
	for _, c := range all {
		echo(t, c, "still there")
	}
}

// Clients with privileged ports share 512 ports towards the servers. None loses its own to a later one.
func TestPrivilegedPortsAreNotShared(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.load(t, Config{Dir: pinDir(t), Connections: 1024})
	l.serve(t, d, nil)
	l.admit(t, d)
	r := l.events(t, d)
	l.echo(t)
	dial := func(from int) *net.TCPConn {
		c, err := l.client.dialFrom(t, from, service4)
		if err != nil {
			t.Fatal(err)
		}
		echo(t, c, "hello")
		return c
	}
	var all []*net.TCPConn
	for i := range 512 {
		all = append(all, dial(100+i))
	}
	_, err := l.client.dialFrom(t, 700, service4)
	wantRefusal(t, d, err, "port_taken")
	all[300].Close()
	<-r.ended
	all[300] = dial(700)
	for _, c := range all {
		echo(t, c, "still there")
	}
}

// beginHandshakes opens a connection that stays half-open from each port of a range.
func (l *lab) beginHandshakes(t *testing.T, first, last int) {
	t.Helper()
	l.client.run(t, fmt.Sprintf(`nft 'table inet f { chain in { type filter hook input priority 0; tcp dport %d-%d drop; }; }'`,
		first, last))
	l.client.do(t, func() error {
		for from := first; from <= last; from++ {
			fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_NONBLOCK|syscall.SOCK_CLOEXEC, 0)
			if err != nil {
				return err
			}
			err = syscall.Bind(fd, &syscall.SockaddrInet4{Port: from})
			_ = syscall.Connect(fd, &syscall.SockaddrInet4{Addr: vip4.As4(), Port: port}) // it stays in progress
			if err := errors.Join(err, syscall.Close(fd)); err != nil {
				return err
			}
		}
		return nil
	})
}

// A flood of SYNs from privileged ports does not keep a client with such a port out.
func TestFloodFromPrivilegedPorts(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.load(t, Config{Dir: pinDir(t), Connections: 1024})
	l.serve(t, d, nil)
	l.admit(t, d)
	l.echo(t)
	l.beginHandshakes(t, 100, 699)
	c, err := l.client.dialFrom(t, 700, service4)
	if err != nil {
		t.Fatal(err)
	}
	echo(t, c, "hello")
}

// With SourceClient, two ports of a service that lead to the same port of a server give one client's port the same tuple.
func TestTupleIsNotShared(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, func(s *Service) {
		s.Source, s.Ports = SourceClient, []configs.PortRange{{First: port, Last: port + 1}}
		for i := range s.Servers {
			s.Servers[i].Port = port
		}
	})
	l.echo(t)
	first, err := l.client.dialFrom(t, 5000, service4)
	if err != nil {
		t.Fatal(err)
	}
	echo(t, first, "hello")
	_, err = l.client.dialFrom(t, 5000, netip.AddrPortFrom(vip4, port+1))
	wantRefusal(t, d, err, "port_taken")
	echo(t, first, "still there")
}

// vanish makes the client drop all packets of a connection.
func (l *lab) vanish(t *testing.T, c net.Conn) {
	t.Helper()
	l.client.run(t, fmt.Sprintf(`nft 'table inet f { chain in { type filter hook input priority 0; tcp dport %d drop; }; }'`, addrPort(c.LocalAddr()).Port()))
}

func wantEnd(t *testing.T, r *recorder, c net.Conn, want conn.EndReason) {
	t.Helper()
	select {
	case e := <-r.ended:
		if e.End != want || e.Client != addrPort(c.LocalAddr()) {
			t.Fatalf("%v has ended with %d, want %v with %d", e.Client, e.End, c.LocalAddr(), want)
		}
	case <-time.After(3 * timeout):
		t.Fatalf("%v has not ended", c.LocalAddr())
	}
}

// Keep-alives end the connection of a client that has vanished, and not that of one which is only silent.
func TestKeepAlives(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.KeepAlive = time.Second })
	r := l.events(t, d)
	maintain(t, d)
	l.echo(t)
	silent, vanished := l.client.dial(t, service4), l.client.dial(t, service4)
	echo(t, silent, "hello")
	echo(t, vanished, "hello")
	l.vanish(t, vanished)
	wantEnd(t, r, vanished, conn.EndClientVanished)
	echo(t, silent, "still there")
}

// A silent client learns of a kill, although it has lost the RST.
func TestKillOutlastsLostReset(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, nil)
	maintain(t, d)
	l.echo(t)
	c := l.client.dial(t, service4)
	labtest.Must(t, c.SetKeepAlive(false))
	echo(t, c, "hello")
	// Only the first RST has the flag ACK.
	l.client.run(t, "nft 'table inet f { chain in { type filter hook input priority 0; tcp flags == (rst | ack) drop; }; }'")
	labtest.Must(t, d.Queries.Connections(func(x conn.Conn) bool {
		return d.Commands.SendCommand(x.ID, conn.Command{Kind: conn.CommandKill}) == nil
	}))
	labtest.Must(t, c.SetDeadline(time.Now().Add(timeout)))
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the client gets %v, want a reset", err)
	}
}

// In a crowded table keep-alives begin after half a minute, whatever the service's time is.
func TestCrowdedTableProbesEarly(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.KeepAlive = 2 * time.Hour })
	r := l.events(t, d)
	l.echo(t)
	round := func() {
		t.Helper()
		age(t, d, 1, time.Minute)
		d.Housekeeping.schedule.recordCrowding(d.Services.ports.freeShare())
		d.Queries.index.refresh(nil)
		if err := d.vethPair.Send(d.Housekeeping.schedule.expiredTimers()...); err != nil {
			t.Fatal(err)
		}
	}
	vanished := l.client.dial(t, service4)
	echo(t, vanished, "hello")
	l.vanish(t, vanished)
	if round(); d.table.entries[0].read().Conn.Client.KeepAlives != 0 {
		t.Fatal("the client gets a keep-alive after a minute, although the table is almost empty")
	}
	for range len(d.table.entries) - 1 {
		echo(t, l.client.dial(t, service4), "hello")
	}
	labtest.WaitFor(t, func() bool {
		round()
		return !d.table.bitmaps.establishedSlots().has(0)
	})
	wantEnd(t, r, vanished, conn.EndClientVanished)
	echo(t, l.client.dial(t, service4), "in the free slot")
}

// Only data count against the idle timeout. Keep-alives do not.
func TestIdleTimeout(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.KeepAlive, s.IdleTimeout = time.Second, 3*time.Second })
	r := l.events(t, d)
	maintain(t, d)
	l.echo(t)
	busy, idle := l.client.dial(t, service4), l.client.dial(t, service4)
	echo(t, idle, "hello")
	for deadline := time.Now().Add(timeout); len(r.ended) == 0 && time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
		echo(t, busy, "hello")
	}
	wantEnd(t, r, idle, conn.EndIdleTimeout)
	if _, err := idle.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the idle client reads %v, want a reset", err)
	}
	echo(t, busy, "still there")
}

// A request can arrive between the daemon's decision and its command.
func TestLateIdleTimeoutIsIgnored(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, nil)
	l.echo(t)
	c := l.client.dial(t, service4)
	echo(t, c, "hello")
	id := conn.ID{Generation: d.table.entries[0].read().Generation}
	labtest.Must(t, d.vethPair.Send(relay.Command{ID: id, Kind: conn.CommandIdleTimeout}))
	echo(t, c, "still there")
}

// A client that has waited at a closed window needs a round trip until it sends again.
func TestIdleTimeRestartsWhenWindowReopens(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, nil)
	mayRead := make(chan struct{})
	l.startServers(t, func(c net.Conn) {
		<-mayRead
		_, _ = io.Copy(io.Discard, c)
	})
	c := l.client.dial(t, service4)
	uploaded := make(chan error, 1)
	go func() {
		_, err := c.Write(make([]byte, 16<<20))
		uploaded <- err
	}()
	isWindowOpen := func() bool {
		sent := d.table.entries[0].read().Conn.Sent
		return conn.Before(sent.Ack, sent.Edge)
	}
	const minIdleTimeout = time.Second
	labtest.WaitFor(t, func() bool {
		return !isWindowOpen() && conn.Elapsed(planeClock(), d.table.entries[0].read().Conn.Client.RequestAt) > minIdleTimeout
	})

	repair, err := l.client.DropArriving("meta l4proto tcp")
	labtest.Must(t, err)
	close(mayRead)
	labtest.WaitFor(t, isWindowOpen)
	id := conn.ID{Generation: d.table.entries[0].read().Generation}
	labtest.Must(t, d.vethPair.Send(relay.Command{ID: id, Kind: conn.CommandIdleTimeout}))
	labtest.Must(t, repair())
	labtest.Must(t, <-uploaded)
}

// census returns how many connections CountByClass yields one by one, how many in classes, and how many have a leg at server 0.
func census(d *Datapath) (busy, resting, legs int) {
	d.Queries.CountByClass(func(c conn.Conn, n int) {
		if c.Client.IsValid() {
			busy += n
		} else {
			resting += n
		}
		if c.Legs[0].Up {
			legs += n
		}
	})
	return busy, resting, legs
}

// A failover reads and rechecks only the connections that wait. The others follow, and none keeps a leg at a server that
// was out.
func TestCensusAndRecheck(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.Stateful = true })
	l.echo(t)
	want := func(busy, resting, legs int) {
		t.Helper()
		labtest.WaitFor(t, func() bool { b, r, n := census(d); return b == busy && r == resting && n == legs })
	}
	withLeg := func() (n int) {
		for slot := range d.table.entries {
			if e := d.table.entries[slot].read(); e.HasLeg(0) {
				n++
			}
		}
		return n
	}
	labtest.Must(t, d.Services.SetActive(0, 0))
	all := l.fillTable(t, d)
	n := len(all)
	want(0, n, n)
	l.server[0].unplug(t)
	waits(t, all[5], "waiting")
	want(1, n-1, n)

	labtest.Must(t, d.Servers.SetServer(0, conn.ServerOut), d.Services.SetActive(0, 1), d.Rechecks.Recheck(0))
	expectLine(t, all[5], "waiting")
	want(0, n, 0)
	if left := withLeg(); left != n-1 {
		t.Errorf("%d entries still have the leg, want all that rest", left)
	}
	l.server[0].replug(t)
	labtest.Must(t, d.Servers.SetServer(0, conn.ServerUp))
	labtest.WaitFor(t, func() bool { return withLeg() == 0 })
	want(0, n, 0)
}

// Gateways that serve different virtual IPs use different slots. One that serves both has all.
func TestSlotsFollowVirtualIPs(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.VirtualIP = fmt.Sprint("vip", s.ID) })
	l.echo(t)
	for _, standby := range []bool{true, false} {
		if err := d.Roles.SetStandby(1, standby); err != nil {
			t.Fatal(err)
		}
		for range len(d.table.entries) / 2 {
			echo(t, l.client.dial(t, service4), "hello")
		}
		if _, err := l.client.connect(service4); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Fatalf("one more connection: %v, want a refusal", err)
		}
		for slot := range d.table.bitmaps.establishedSlots().all() {
			if standby && slot%2 != 0 {
				t.Errorf("slot %d is used, which belongs to the other virtual IP", slot)
			}
		}
	}
}

// The connections of a gateway that serves another virtual IP do not lead this one back to the slots that it has just
// used. It would replace the half-open connections there, although the table is almost empty.
func TestOtherGatewayKeepsHandshakes(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.load(t, Config{Dir: pinDir(t), Connections: 1024})
	l.serve(t, d, func(s *Service) { s.VirtualIP = fmt.Sprint("vip", s.ID) })
	l.admit(t, d)
	l.echo(t)
	if err := d.Roles.SetStandby(1, true); err != nil {
		t.Fatal(err)
	}
	otherOpens := func(slot uint32) {
		e := tableEntry{conn.RawEntry{Service: 1, TakeoverEpoch: otherEpoch}}
		e.Conn.Phase = conn.PhaseRecovering
		d.Replication.write(slot, &e, nil)
	}
	halfOpen := func() (n int) {
		d.Queries.CountByClass(func(c conn.Conn, _ int) {
			if c.State == conn.StateOpening {
				n++
			}
		})
		return n
	}
	const handshakes = 40
	otherOpens(1)
	l.beginHandshakes(t, 2000, 2000+handshakes-1)
	labtest.WaitFor(t, func() bool { return halfOpen() == handshakes })
	otherOpens(3)
	echo(t, l.client.dial(t, service4), "hello")
	if n := halfOpen(); n != handshakes {
		t.Errorf("%d of %d half-open connections remain", n, handshakes)
	}
}

// The search for a free slot stays a quarter of the table away from where another gateway opens connections.
func TestSearchAvoidsOtherGateway(t *testing.T) {
	const slots = 1024
	d := tableOf(labtest.Rand(t), slots)
	for opened := range uint32(3 * slots) {
		slot := opened % slots
		d.table.avoidSlotsAfter(slot, anyShare)
		if ahead := (d.table.globals.NextSlots[anyShare] - slot) % slots; ahead < slots/4 || ahead > slots*3/4 {
			t.Fatalf("the search begins %d slots after slot %d", ahead, slot)
		}
	}
}

// A refresh can clear the bit of a connection that has just been established, see setEstablished. A snapshot must contain this
// connection all the same, or the other gateways would close it.
func TestSnapshotCorrectsEstablishedBit(t *testing.T) {
	d := tableOf(labtest.Rand(t), wordSlots)
	d.table.bitmaps.setEstablished(7, false)
	if !slotSet(d.Replication.inventory().Slots).has(7) {
		t.Error("the inventory lacks the connection")
	}
}
