package datapath

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/dataplane/datapath/attach"
	"sttcp/proxy/dataplane/datapath/bpffs"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/types/conn"
)

// echo starts an echo server on each server host.
func (l *lab) echo(t *testing.T) {
	t.Helper()
	l.startServers(t, func(c net.Conn) { _, _ = io.Copy(c, c) })
}

// startServers starts a server on each server host. It calls handle for each connection, and then closes it.
func (l *lab) startServers(t *testing.T, handle func(net.Conn)) {
	t.Helper()
	for _, h := range l.server {
		ln := h.listen(t, netip.AddrPortFrom(netip.IPv6Unspecified(), port), nil)
		go func() {
			for {
				c, err := ln.Accept()
				if err != nil {
					return
				}
				go func() {
					defer c.Close()
					handle(c)
				}()
			}
		}()
	}
}

// echo sends a line to an echo server and checks the response.
func echo(t *testing.T, c net.Conn, line string) {
	t.Helper()
	if err := c.SetDeadline(time.Now().Add(timeout)); err != nil {
		t.Fatal(err)
	}
	if _, err := fmt.Fprintln(c, line); err != nil {
		t.Fatal(err)
	}
	expectLine(t, c, line)
}

// expectLine checks that the next data from the server are this line.
func expectLine(t *testing.T, c net.Conn, line string) {
	t.Helper()
	if err := c.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		t.Fatal(err)
	}
	b := make([]byte, len(line)+1)
	if _, err := io.ReadFull(c, b); err != nil {
		t.Fatal(err)
	}
	if string(b) != line+"\n" {
		t.Fatalf("got %q, want %q", b, line)
	}
}

// withOffloads runs a test in two labs: with the offloads of network interfaces, and without them.
func withOffloads(t *testing.T, f func(t *testing.T, l *lab, d *Datapath, r *recorder)) {
	for _, offloads := range []bool{true, false} {
		t.Run(fmt.Sprintf("offloads=%v", offloads), func(t *testing.T) {
			l := newLab(t, offloads)
			d := l.open(t, nil)
			l.echo(t)
			r := l.events(t, d)
			f(t, l, d, r)
		})
	}
}

func TestServerLost(t *testing.T) {
	t.Parallel()
	withOffloads(t, func(t *testing.T, l *lab, d *Datapath, r *recorder) {
		versions(t, func(t *testing.T, vip netip.AddrPort) {
			c := l.client.dial(t, vip)
			echo(t, c, "both servers")
			l.server[0].unplug(t)
			health := d.Servers.SetServer(0, conn.ServerDown)
			echo(t, c, "the second one alone")
			if lost := <-r.lost; lost.Server != 0 {
				t.Errorf("server %d was lost, want 0", lost.Server)
			}
			l.server[0].replug(t)
			if err := errors.Join(health, d.Servers.SetServer(0, conn.ServerUp)); err != nil {
				t.Fatal(err)
			}
		})
	})
}

// recorder is an EventHandler that stores the data plane's events for a test.
type recorder struct {
	views  chan conn.CompareEvent
	checks chan conn.PortCheck
	lost   chan conn.LegLost
	ended  chan conn.FinalState
}

func (r *recorder) OnCompare(v *conn.CompareEvent) {
	kept := *v
	kept.Data = bytes.Clone(v.Data)
	select {
	case r.views <- kept:
	default: // most tests read no compare events, and these must not hold up the other events
	}
}

func (r *recorder) Tap(*conn.Tap)                {}
func (r *recorder) LegEnded(conn.Conn, conn.Leg) {}

func (r *recorder) FailedOver(conn.Failover)   {}
func (r *recorder) Flush()                     {}
func (r *recorder) CheckPort(c conn.PortCheck) { r.checks <- c }
func (r *recorder) Late(conn.Wait)             {}
func (r *recorder) Lost(l conn.LegLost)        { r.lost <- l }
func (r *recorder) Ended(e conn.FinalState)    { r.ended <- e }

func (l *lab) events(t *testing.T, d *Datapath) *recorder {
	t.Helper()
	r := newRecorder()
	l.handle(t, d, r)
	return r
}

func newRecorder() *recorder {
	return &recorder{make(chan conn.CompareEvent, 1000), make(chan conn.PortCheck, 1000), make(chan conn.LegLost, 1000), make(chan conn.FinalState, 1000)}
}

// handle passes the data plane's events to h until the test ends.
func (l *lab) handle(t *testing.T, d *Datapath, h EventHandler) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- d.EventReader.Events(ctx, h) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// The daemon gets a copy of the response that comes first. It needs none of the other one if that is equal.
func TestResponsesAreCopied(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, nil)
	l.echo(t)
	r := l.events(t, d)
	if err := d.Heartbeater.Heartbeat(false); err != nil {
		t.Fatal(err)
	}
	echo(t, l.client.dial(t, netip.AddrPortFrom(vip4, port)), "hello")
	if v := <-r.views; string(v.Data) != "hello\n" || v.Seq != v.FirstResponse {
		t.Errorf("the copy %q begins at %d of a response at %d", v.Data, v.Seq, v.FirstResponse)
	}
}

func TestKill(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, nil)
	l.echo(t)
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		c := l.client.dial(t, vip)
		echo(t, c, "hello")
		err := d.Queries.Connections(func(x conn.Conn) bool {
			if err := d.Commands.SendCommand(x.ID, conn.Command{Kind: conn.CommandKill}); err != nil {
				t.Error(err)
			}
			return true
		})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("read: %v, want a reset", err)
		}
	})
}

// A handshake that no server answers can be killed too. Otherwise it would delay the return of a stale server for a minute.
func TestKillUnansweredHandshake(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, nil)
	for _, h := range l.server {
		h.run(t, "nft 'table inet f { chain in { type filter hook input priority 0; tcp flags syn drop; }; }'")
	}
	l.beginHandshakes(t, 2000, 2000)
	kill := func() (found int) {
		err := d.Queries.Connections(func(x conn.Conn) bool {
			found++
			return d.Commands.SendCommand(x.ID, conn.Command{Kind: conn.CommandKill}) == nil
		})
		if err != nil {
			t.Fatal(err)
		}
		return found
	}
	labtest.WaitFor(t, func() bool { return kill() == 1 })
	labtest.WaitFor(t, func() bool { return kill() == 0 })
}

// transfer sends size random bytes to an echo server and checks that the same bytes return.
func transfer(t *testing.T, c *net.TCPConn, size int) {
	t.Helper()
	sent, got := sha256.New(), sha256.New()
	done := make(chan error, 1)
	go func() {
		r := rand.New(rand.NewSource(1))
		_, err := io.CopyN(io.MultiWriter(c, sent), r, int64(size))
		done <- errors.Join(err, c.CloseWrite())
	}()
	if err := c.SetDeadline(time.Now().Add(5 * timeout)); err != nil { // tests also run on emulated machines, which are slow
		t.Fatal(err)
	}
	n, err := io.Copy(got, c)
	if err = errors.Join(err, <-done); err != nil {
		t.Fatalf("after %d bytes: %v", n, err)
	}
	if n != int64(size) || !bytes.Equal(sent.Sum(nil), got.Sum(nil)) {
		t.Errorf("got %d bytes, want the same %d", n, size)
	}
}

func TestTransfer(t *testing.T) {
	withOffloads(t, func(t *testing.T, l *lab, d *Datapath, r *recorder) {
		versions(t, func(t *testing.T, vip netip.AddrPort) {
			const size = 20 << 20
			transfer(t, l.client.dial(t, vip), size)
			if e := <-r.ended; e.FromClient != size || e.ToClient != size {
				t.Errorf("%d bytes from the client and %d to it were counted, want %d", e.FromClient, e.ToClient, size)
			}
		})
		n, err := d.CounterReader.Counters()
		if err != nil {
			t.Fatal(err)
		}
		if n.Switches > 0 {
			t.Errorf("%d connections changed their server: %+v", n.Switches, <-r.lost)
		}
	})
}

func TestGoesOnWithoutDaemon(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	dir := pinDir(t)
	d := l.load(t, Config{Dir: dir, Connections: 64})
	l.serve(t, d, nil)
	l.admit(t, d)
	l.echo(t)
	c := l.client.dial(t, netip.AddrPortFrom(vip4, port))
	echo(t, c, "with the daemon")
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	echo(t, c, "without it")
	d = l.load(t, Config{Dir: dir, Connections: 64})
	echo(t, c, "with the next one")
	n := 0
	if err := d.Queries.Connections(func(conn.Conn) bool { n++; return true }); err != nil || n != 1 {
		t.Errorf("%d connections (%v), want 1", n, err)
	}
}

func TestRemove(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	state := func() (s string) {
		l.gateway.do(t, func() error {
			for _, cmd := range []string{"ip -o link", "tc qdisc", "sysctl -a --pattern forwarding"} {
				out, err := exec.Command("sh", "-c", cmd).Output() // ip warns of namespaces that other tests are making or removing
				if err != nil {
					return fmt.Errorf("%s: %w", cmd, err)
				}
				s += string(out)
			}
			return nil
		})
		return strings.ReplaceAll(s, "qlen 1000", "") // the kernel changes this value when the data plane is attached
	}
	before := state()
	dir := pinDir(t)
	d := l.load(t, Config{Dir: dir, Connections: 64})
	if state() == before {
		t.Error("the data plane is not there")
	}
	if err := d.Remove(); err != nil {
		t.Fatal(err)
	}
	if after := state(); after != before {
		t.Errorf("before:\n%s\nafter:\n%s", before, after)
	}
	if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the directory of pins: %v", err)
	}
}

// With SourceClient, the servers get packets from the client's own address, and answer through the gateway.
func TestSourceClient(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	l.open(t, func(s *Service) { s.Source = SourceClient })
	seen := make(chan string, 2)
	l.startServers(t, func(c net.Conn) {
		seen <- c.RemoteAddr().String()
		_, _ = io.Copy(c, c)
	})
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		c := l.client.dial(t, vip)
		echo(t, c, "hello")
		for range 2 {
			if from := <-seen; from != c.LocalAddr().String() {
				t.Errorf("a server sees %s, want %s", from, c.LocalAddr())
			}
		}
	})
}

func TestRefused(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	l.open(t, nil)
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		if _, err := l.client.connect(vip); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("nothing listens on the servers: %v, want refused", err)
		}
	})
}

// Connections to ports without a service reach the gateway's host, as if there were no data plane.
func TestForeign(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	l.open(t, nil)
	ln := l.gateway.listen(t, netip.AddrPortFrom(vip4, port+1), nil)
	go func() {
		c, err := ln.Accept()
		if err == nil {
			_, _ = io.Copy(c, c)
			c.Close()
		}
	}()
	transfer(t, l.client.dial(t, netip.AddrPortFrom(vip4, port+1)), 1<<20)
	if _, err := l.client.connect(netip.AddrPortFrom(vip4, port+2)); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("a port without a service: %v, want refused", err)
	}
}

// IPv6 clients can use IPv4 servers, and IPv4 clients can use IPv6 servers.
func TestOtherFamily(t *testing.T) {
	t.Parallel()
	for _, offloads := range []bool{true, false} {
		t.Run(fmt.Sprintf("offloads=%v", offloads), func(t *testing.T) {
			l := newLab(t, offloads)
			d := l.open(t, func(s *Service) {
				for i := range s.Servers {
					s.Servers[i].Address = netip.MustParseAddr(fmt.Sprintf([]string{"fd02::%d", "10.2.0.%d"}[s.ID], 11+i))
				}
			})
			l.echo(t)
			versions(t, func(t *testing.T, vip netip.AddrPort) {
				transfer(t, l.client.dial(t, vip), 5<<20)
				c := l.client.dial(t, vip)
				echo(t, c, "hello")
				err := d.Queries.Connections(func(x conn.Conn) bool {
					return errors.Join(d.Commands.SendCommand(x.ID, conn.Command{Kind: conn.CommandKill})) == nil
				})
				if err != nil {
					t.Fatal(err)
				}
				if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
					t.Errorf("read: %v, want a reset", err)
				}
			})
		})
	}
}

func retransmitted(t *testing.T, c *net.TCPConn) (n uint32) {
	t.Helper()
	raw, err := c.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	var info *unix.TCPInfo
	e := raw.Control(func(fd uintptr) { info, err = unix.GetsockoptTCPInfo(int(fd), unix.SOL_TCP, unix.TCP_INFO) })
	if err = errors.Join(e, err); err != nil {
		t.Fatal(err)
	}
	return info.Total_retrans
}

// The data plane has only 64 source ports, so it uses each one several times while it is in TIME-WAIT at the
// servers. They must accept the first SYN.
func TestPortsAreUsedAgain(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.openWithPorts(t, 64, nil)
	l.startServers(t, func(c net.Conn) { fmt.Fprintln(c, "bye") })
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		for i := range 300 {
			c := l.client.dial(t, vip)
			if n := retransmitted(t, c); n > 0 {
				t.Fatalf("connection %d: the SYN was sent %d times more", i, n)
			}
			got, err := io.ReadAll(c)
			if err != nil || string(got) != "bye\n" {
				t.Fatalf("connection %d: %q, %v", i, got, err)
			}
			c.Close()
		}
	})
	n, err := d.CounterReader.Counters()
	if err != nil {
		t.Fatal(err)
	}
	if n.Connections != 600 {
		t.Errorf("%d connections, want 600", n.Connections)
	}
}

// If another program removes the data plane from an interface, packets of connections reach the host's network
// stack. The host must not answer them with a RST. It must still refuse connections to other ports.
func TestNoResetWithoutPlane(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, nil)
	l.echo(t)
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		refuses := func(from *host, port uint16) {
			t.Helper()
			if _, err := from.connect(netip.AddrPortFrom(vip.Addr(), port)); !errors.Is(err, syscall.ECONNREFUSED) {
				t.Errorf("a port without a service: %v, want refused", err)
			}
		}
		c := l.client.dial(t, vip)
		echo(t, c, "hello")
		for _, name := range []string{"eth0", "eth1"} {
			l.gateway.do(t, func() error {
				from, err := d.net.LinkByName(name)
				if err != nil {
					return err
				}
				_, err = attach.Detach(d.net, d.pins, from.Attrs().Index)
				return err
			})
			if _, err := fmt.Fprintln(c, "again"); err != nil {
				t.Error(err)
			}
			for range 20 { // this takes long enough for the host to answer the line above
				refuses(l.client, port+1)
				refuses(l.server[0], port+1)
			}
			l.gateway.do(t, func() error {
				missing, err := d.Network.Attach(l.interfaces(t))
				if !slices.Equal(missing, []string{name}) {
					t.Errorf("the data plane was missing on %v, want %s", missing, name)
				}
				return err
			})
			expectLine(t, c, "again")
		}
		refuses(l.client, port+1)
	})
}

// A new interface is unknown to the data plane, and a top-level service has lost its address with the old one. The host must not answer
// the packets of open connections with a RST.
func TestNoResetOnNewInterface(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, nil)
	l.echo(t)
	c := l.client.dial(t, service4)
	echo(t, c, "hello")
	services := slices.Collect(maps.Values(d.Services.byID))
	for i := range services {
		services[i].Destinations = nil
	}
	labtest.Must(t, d.Services.SetServices(services))
	l.gateway.do(t, func() error {
		link, err := d.net.LinkByName("eth0")
		if err != nil {
			return err
		}
		_, err = attach.Detach(d.net, d.pins, link.Attrs().Index)
		return errors.Join(err, d.objs.Interfaces.Delete(uint32(link.Attrs().Index)))
	})
	_, err := fmt.Fprintln(c, "again")
	labtest.Must(t, err)
	labtest.WaitFor(t, func() bool { return retransmitted(t, c) > 0 })
	l.gateway.do(t, func() error {
		_, err := d.Network.Attach(l.interfaces(t))
		return err
	})
	expectLine(t, c, "again")
}

// A client and a server can be programs on the gateway's host.
func TestOwnHost(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	l.open(t, func(s *Service) {
		s.Servers[0].Address = netip.MustParseAddr("10.2.0.1")
		if s.Destinations[0].Is6() {
			s.Servers[0].Address = netip.MustParseAddr("fd02::1")
		}
		s.Servers[0].Interface = 1 // index of the loopback interface
	})
	l.server[0] = l.gateway
	l.echo(t)
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		echo(t, l.client.dial(t, vip), "hello")
		echo(t, l.gateway.dial(t, vip), strings.Repeat("long", 10000))
	})
}

// A server on the gateway's own host gets the copies of packets, which take the way through the relay. Here both
// servers are there, so the data plane copies each packet of the client for one of them. Retransmissions would hide
// lost copies, so the test counts the packets that the host takes for another host's.
func TestCopiesReachOwnHost(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	own := [][]string{{"10.1.0.1", "10.2.0.1"}, {"fd01::1", "fd02::1"}} // for each service
	l.open(t, func(s *Service) {
		for i := range s.Servers {
			s.Servers[i].Address, s.Servers[i].Interface = netip.MustParseAddr(own[s.ID][i]), 1 // index of the loopback interface
		}
	})
	l.server = []*host{l.gateway}
	l.echo(t)
	l.gateway.run(t, "nft 'table netdev t { chain in { type filter hook ingress device lo priority 0; meta pkttype other counter; }; }'")
	versions(t, func(t *testing.T, vip netip.AddrPort) { echo(t, l.client.dial(t, vip), "hello") })
	l.gateway.run(t, "nft list table netdev t | tee /dev/stderr | grep -q 'packets 0 '")
}

// If the client's port is below 1024, the port from which the data plane connects to the servers is too. Some
// servers accept only such ports.
func TestPrivilegedPort(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	l.open(t, nil)
	l.startServers(t, func(c net.Conn) { fmt.Fprintln(c, c.RemoteAddr().(*net.TCPAddr).Port < int(privileged)) })
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		for port, want := range map[int]string{1023: "true", 1024: "false"} {
			c, err := l.client.dialFrom(t, port, vip)
			if err != nil {
				t.Fatal(err)
			}
			expectLine(t, c, want)
		}
	})
}

// The firewall of the gateway's host can refuse new connections. The client gets the firewall's RST.
func TestFirewallDecides(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	l.open(t, nil)
	l.echo(t)
	l.gateway.run(t, "nft 'table inet operator { chain input { type filter hook input priority 0; tcp dport "+strconv.Itoa(port)+" reject with tcp reset; }; }'")
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		if _, err := l.client.connect(vip); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("got %v, want the firewall's reset", err)
		}
	})
	l.gateway.run(t, "nft flush ruleset")
	versions(t, func(t *testing.T, vip netip.AddrPort) { echo(t, l.client.dial(t, vip), "hello") })
}

func TestBalance(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.Legs, s.Balance = 1, configs.BalanceRoundRobin })
	l.echo(t)
	for range 4 {
		echo(t, l.client.dial(t, netip.AddrPortFrom(vip4, port)), "hello")
	}
	servers := map[uint16]int{}
	err := d.Queries.Connections(func(c conn.Conn) bool {
		servers[c.Legs[c.Primary].Server]++
		return true
	})
	if want := map[uint16]int{0: 2, 1: 2}; err != nil || !maps.Equal(servers, want) {
		t.Errorf("connections by server: %v (%v), want %v", servers, err, want)
	}
}

// With more than two servers, the client's address determines which two servers it has, and which of them is
// the primary. If a server fails, clients of other servers keep theirs.
func TestManyServers(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	for range 3 {
		l.addServer(t)
	}
	d := l.open(t, func(s *Service) { s.Balance = configs.BalanceSource })
	l.echo(t)
	clients := make([]netip.Addr, 40)
	for i := range clients {
		clients[i] = netip.AddrFrom4([4]byte{10, 1, 0, byte(10 + i)})
		l.client.addr(t, "eth0", clients[i].String()+"/24")
	}
	before, heard := l.legsOf(t, d, clients), map[uint16]int{}
	for from, legs := range before {
		heard[legs[0]]++
		if again := l.legsOf(t, d, []netip.Addr{from})[from]; !slices.Equal(again, legs) {
			t.Errorf("%v has servers %v, then %v", from, legs, again)
		}
	}
	if len(heard) != len(l.server) {
		t.Errorf("clients by heard server: %v, want some for each", heard)
	}
	for down := range uint16(len(l.server) - 1) {
		if err := d.Servers.SetServer(down, conn.ServerDown); err != nil {
			t.Fatal(err)
		}
		for from, now := range l.legsOf(t, d, clients) {
			want := slices.DeleteFunc(before[from], func(id uint16) bool { return id == down })
			if len(now) < len(want) || !slices.Equal(now[:len(want)], want) || slices.Contains(now, down) {
				t.Errorf("server %d is down: %v has servers %v, and had %v", down, from, now, before[from])
			}
			before[from] = now
		}
	}
}

// legsOf connects from each address, and returns the servers of each connection, with the primary first.
func (l *lab) legsOf(t *testing.T, d *Datapath, clients []netip.Addr) map[netip.Addr][]uint16 {
	t.Helper()
	out := map[netip.Addr][]uint16{}
	for _, from := range clients {
		l.client.do(t, func() error {
			dialer := net.Dialer{Timeout: timeout, LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0))}
			c, err := dialer.Dial("tcp", netip.AddrPortFrom(vip4, port).String())
			if err != nil {
				return err
			}
			defer c.Close()
			echo(t, c, "hello")
			return d.Queries.Connections(func(x conn.Conn) bool {
				if x.Client.String() != c.LocalAddr().String() {
					return true
				}
				for _, leg := range x.Legs {
					out[from] = append(out[from], leg.Server)
				}
				if x.Primary == 1 {
					slices.Reverse(out[from])
				}
				return false
			})
		})
	}
	return out
}

// If the data plane has no entry for a connection any more, it answers the server's packets with a RST. Otherwise
// the server would keep the connection for ever.
func TestForgotten(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, nil)
	accepted := make(chan net.Conn, 2)
	for _, h := range l.server {
		ln := h.listen(t, netip.AddrPortFrom(netip.IPv6Unspecified(), port), nil)
		go func() {
			if c, err := ln.Accept(); err == nil {
				accepted <- c
			}
		}()
	}
	l.client.dial(t, netip.AddrPortFrom(vip4, port))
	both := []net.Conn{<-accepted, <-accepted}
	d.table.entries[0] = tableEntry{}
	for _, c := range both {
		if err := c.SetDeadline(time.Now().Add(timeout)); err != nil {
			t.Fatal(err)
		}
		if _, err := fmt.Fprintln(c, "hello"); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("read: %v, want a reset", err)
		}
		c.Close()
	}
}

// If a server refuses a connection with one leg, the data plane sends the SYN to the other server.
func TestRedispatch(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	l.open(t, func(s *Service) { s.Legs, s.Balance = 1, configs.BalanceRoundRobin })
	l.server[0] = newHost(t) // so that echo() starts no program on the service's first server
	l.echo(t)
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		for range 4 {
			echo(t, l.client.dial(t, vip), "hello")
		}
	})
}

func TestSupported(t *testing.T) {
	labtest.NeedRoot(t)
	dir := t.TempDir() // the tests of doctor call Supported at the same time
	t.Setenv("TMPDIR", dir)
	mounts := func() int {
		b, err := os.ReadFile("/proc/self/mounts")
		if err != nil {
			t.Fatal(err)
		}
		return strings.Count(string(b), dir)
	}
	if err := Supported(); err != nil {
		t.Error(err)
	}
	if n := mounts(); n > 0 {
		t.Errorf("%d mounts are left", n)
	}
}

// Another process can use the directory of the pins for a moment. That must not keep the mount.
func TestBusyMountIsRemoved(t *testing.T) {
	labtest.NeedRoot(t)
	dir := pinDir(t)
	if err := bpffs.Dir(dir).Create(); err != nil {
		t.Fatal(err)
	}
	user, err := os.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer user.Close()
	if err := bpffs.Dir(dir).Remove(); err != nil {
		t.Error(err)
	}
}

func (r *recorder) Activity(conn.ID, uint32) session.ServerActivity { return session.Unframed }
