package datapath

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/pires/go-proxyproto"
	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/dataplane/datapath/bpfmap"
	"sttcp/proxy/dataplane/ticket"
	"sttcp/proxy/termination"
	"sttcp/proxy/types/conn"
)

// directOf is what the tests add to the ID of a service to get that of its direct service.
const directOf = 2

// worker does what the real one does with the data plane, but without encryption.
type worker struct {
	host      *host
	plane     *Datapath
	registry  *ticket.Registry
	listeners []net.Listener
	clients   chan net.Conn // accepted at a virtual IP
}

// fileOf returns a new file for a map, as a worker inherits it.
func fileOf(m *ebpf.Map) (*os.File, error) {
	fd, err := syscall.Dup(m.FD())
	return os.NewFile(uintptr(fd), "map"), err
}

// newWorker gives the services of a data plane termination and direct services, and starts a worker on the data plane's host.
func newWorker(t *testing.T, h *host, d *Datapath, kind conn.Termination) *worker {
	t.Helper()
	file, err := fileOf(d.objs.Tickets)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	w := &worker{host: h, plane: d, clients: make(chan net.Conn, 16)}
	if w.registry, err = ticket.Open(file); err != nil {
		t.Fatal(err)
	}
	var sockets []int
	for _, local := range []string{"127.0.0.1:0", "[::1]:0"} {
		ln := h.listen(t, netip.MustParseAddrPort(local), func(_, _ string, c syscall.RawConn) error {
			return c.Control(func(fd uintptr) {
				sockets = append(sockets, int(fd))
				_ = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_TRANSPARENT, 1) // TestWorkerLearnsMTU fails without it
			})
		})
		w.listeners = append(w.listeners, ln)
		go w.accept(ln)
	}
	h.do(t, func() error { return d.Network.Steer(nil, sockets) })
	w.setTermination(t, kind)
	return w
}

func (w *worker) setTermination(t *testing.T, kind conn.Termination) {
	t.Helper()
	var all []Service
	for id := range uint16(2) {
		s := w.plane.Services.byID[id]
		s.Termination = kind
		all = append(all, s, s.Direct(id+directOf))
	}
	if err := w.plane.Services.SetServices(all); err != nil {
		t.Fatal(err)
	}
}

func (w *worker) accept(ln net.Listener) {
	for {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		if server, ok := ticket.ServerOf(termination.RealClientOf(c).To.Addr()); ok {
			go w.reencryptor(c.(*net.TCPConn), server)
		} else {
			w.clients <- c
		}
	}
}

func (w *worker) reencryptor(leg *net.TCPConn, server uint16) {
	defer leg.Close()
	r := bufio.NewReader(leg)
	header, err := proxyproto.Read(r)
	if err != nil {
		return
	}
	c, err := w.try(directTicket(conn.RealClient{From: unmapped(header.SourceAddr), To: unmapped(header.DestinationAddr)}, server))
	if err != nil {
		return
	}
	defer c.Close()
	go func() {
		_, _ = io.Copy(c, r)
		_ = c.CloseWrite()
	}()
	_, _ = io.Copy(leg, c)
}

// echo answers the next client itself.
func (w *worker) echo() {
	c := <-w.clients
	defer c.Close()
	_, _ = io.Copy(c, c)
}

func (w *worker) try(tk ticket.Ticket) (c *net.TCPConn, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	err = w.host.Do(func() (err error) {
		c, err = w.registry.Dial(ctx, tk)
		return err
	})
	return c, err
}

func (w *worker) dial(t *testing.T, tk ticket.Ticket) *net.TCPConn {
	t.Helper()
	c, err := w.try(tk)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// realClientAt returns a connection of the lab's client from a port to a virtual IP.
func realClientAt(vip netip.AddrPort, from uint16) conn.RealClient {
	address := netip.MustParseAddr("10.1.0.2")
	if vip.Addr().Is6() {
		address = netip.MustParseAddr("fd01::2")
	}
	return conn.RealClient{From: netip.AddrPortFrom(address, from), To: vip}
}

func serviceTicket(realClient conn.RealClient) ticket.Ticket {
	return ticket.Ticket{RealClient: realClient, Service: uint16(conn.Flag(realClient.To.Addr().Is6())), Server: ticket.AnyServer}
}

func directTicket(realClient conn.RealClient, server uint16) ticket.Ticket {
	return ticket.Ticket{RealClient: realClient, Service: serviceTicket(realClient).Service + directOf, Server: server}
}

// connectionsOf returns the connections of a caller.
func connectionsOf(t *testing.T, d *Datapath, realClient conn.RealClient) (found []conn.Conn) {
	t.Helper()
	err := d.Queries.Connections(func(c conn.Conn) bool {
		if c.Client == realClient.From && c.Destination == realClient.To {
			found = append(found, c)
		}
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}

func wantRefused(t *testing.T, what string, err error) {
	t.Helper()
	if !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("%s: got %v, want a refusal", what, err)
	}
}

// A connection of the worker has two legs and survives a server. Servers, the table and the log see the real client.
func TestTicket(t *testing.T) {
	t.Parallel()
	for name, kind := range map[string]conn.Termination{"clients": conn.TerminationClients, "stand-ins": conn.TerminationReencryptors} {
		t.Run(name, func(t *testing.T) {
			l := newLab(t, kind == conn.TerminationClients)
			d := l.open(t, func(s *Service) { s.ProxyHeader = 1 })
			w, r := newWorker(t, l.gateway, d, kind), l.events(t, d)
			l.greet(t)
			versions(t, func(t *testing.T, vip netip.AddrPort) {
				client := l.client.dial(t, vip)
				accepted := <-w.clients
				defer accepted.Close()
				realClient := termination.RealClientOf(accepted)
				if want := (conn.RealClient{From: unmapped(client.LocalAddr()), To: vip}); realClient != want {
					t.Fatalf("the worker has accepted %v, want %v", realClient, want)
				}
				c := w.dial(t, serviceTicket(realClient))
				expectLine(t, c, fmt.Sprintf("v1 %v %v", realClient.From, vip))
				transfer(t, c, 1<<20)
				if finalState := <-r.ended; finalState.Client != realClient.From || finalState.Destination != vip || len(finalState.Legs) != 2 {
					t.Errorf("the end of %v is reported as %+v", realClient, finalState)
				}

				c = w.dial(t, serviceTicket(realClient))
				expectLine(t, c, fmt.Sprintf("v1 %v %v", realClient.From, vip))
				l.server[0].unplug(t)
				health := d.Servers.SetServer(0, conn.ServerDown)
				echo(t, c, "the second server alone")
				hangUp(t, c)
				if finalState := <-r.ended; finalState.Changes != 1 {
					t.Errorf("the end after a failover is reported as %+v", finalState)
				}
				l.server[0].replug(t)
				if err := errors.Join(health, d.Servers.SetServer(0, conn.ServerUp)); err != nil {
					t.Fatal(err)
				}
			})
		})
	}
}

// sendAddresses sends the addresses of a server's connection.
func sendAddresses(c net.Conn) {
	fmt.Fprintln(c, unmapped(c.RemoteAddr()), unmapped(c.LocalAddr()).Addr())
	_, _ = io.Copy(c, c)
}

// A direct connection goes to its server, also if that is down, and has the service's source. Nothing counts it.
func TestDirect(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.Source = SourceClient })
	w := newWorker(t, l.gateway, d, conn.TerminationClients)
	l.startServers(t, sendAddresses)
	if err := d.Servers.SetServer(1, conn.ServerDown); err != nil {
		t.Fatal(err)
	}
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		realClient := realClientAt(vip, 40000)
		for _, server := range d.Services.byID[serviceTicket(realClient).Service].Servers {
			c := w.dial(t, directTicket(realClient, server.ID))
			expectLine(t, c, fmt.Sprint(realClient.From, server.Address))
			echo(t, c, "direct")
		}
		found := connectionsOf(t, d, realClient)
		if len(found) != 2 || slices.ContainsFunc(found, func(c conn.Conn) bool { return !c.IsDirect || len(c.Legs) != 1 }) {
			t.Errorf("the table has %+v, want two direct connections", found)
		}
		d.Queries.CountByClass(func(c conn.Conn, _ int) { t.Errorf("the census has %+v", c) })
	})
	if counters, err := d.CounterReader.Counters(); err != nil || counters.Connections != 0 {
		t.Errorf("%d connections are counted: %v", counters.Connections, err)
	}
}

// The caller determines the server and the kind of the source port, as a client without TLS or SSH termination does.
func TestWorkerChooses(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.Legs, s.Balance = 1, configs.BalanceSource })
	w := newWorker(t, l.gateway, d, conn.TerminationClients)
	l.echo(t)
	used := map[uint16]bool{}
	for i := range 8 {
		address, servers := netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}), map[uint16]bool{}
		for _, from := range []uint16{900, 40000, 40001} {
			realClient := conn.RealClient{From: netip.AddrPortFrom(address, from), To: netip.AddrPortFrom(vip4, port)}
			w.dial(t, serviceTicket(realClient))
			leg := connectionsOf(t, d, realClient)[0].Legs[0]
			if servers[leg.Server] = true; (leg.Source.Port() < privileged) != (from < privileged) {
				t.Errorf("the client %v has the source %v", realClient.From, leg.Source)
			}
		}
		if maps.Copy(used, servers); len(servers) != 1 {
			t.Errorf("the client %v has the servers %v", address, servers)
		}
	}
	if len(used) != 2 {
		t.Errorf("all clients have the servers %v", used)
	}
}

func TestTicketRefused(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, nil)
	w := newWorker(t, l.gateway, d, conn.TerminationClients)
	l.echo(t)
	realClient := realClientAt(netip.AddrPortFrom(vip4, port), 40000)
	otherPort := realClientAt(netip.AddrPortFrom(vip4, 22), 40000)
	l.server[0].listen(t, netip.MustParseAddrPort("0.0.0.0:22"), nil)
	if err := errors.Join(d.Servers.SetServer(1, conn.ServerOut), d.Roles.SetStandby(1, true)); err != nil {
		t.Fatal(err)
	}
	for what, tk := range map[string]ticket.Ticket{
		"an unknown service":          {RealClient: realClient, Service: 9, Server: ticket.AnyServer},
		"a server for the service":    {RealClient: realClient, Server: 0},
		"a direct one without server": directTicket(realClient, ticket.AnyServer),
		"an unknown server":           directTicket(realClient, 9),
		"a server that is out":        directTicket(realClient, 1),
		"a port of no service":        directTicket(otherPort, 0),
		"a standby":                   serviceTicket(realClientAt(netip.AddrPortFrom(vip6, port), 40000)),
	} {
		_, err := w.try(tk)
		wantRefused(t, what, err)
	}
	_, err := l.gateway.connect(ticket.Rendezvous)
	wantRefused(t, "no ticket", err)
	w.setTermination(t, conn.TerminationNone)
	_, err = w.try(serviceTicket(realClient))
	wantRefused(t, "a service without TLS or SSH termination", err)
}

// sendSyn connects from an address and port. It does not wait for the SYN-ACK.
func (h *host) sendSyn(t *testing.T, from, to netip.AddrPort) (fd int) {
	t.Helper()
	h.do(t, func() (err error) {
		if fd, err = unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0); err != nil {
			return err
		}
		t.Cleanup(func() { unix.Close(fd) })
		if err := unix.Bind(fd, &unix.SockaddrInet4{Addr: from.Addr().As4(), Port: int(from.Port())}); err != nil {
			return err
		}
		if err := unix.Connect(fd, &unix.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())}); !errors.Is(err, unix.EINPROGRESS) {
			return fmt.Errorf("connect from %v to %v: %w", from, to, err)
		}
		return nil
	})
	return fd
}

// drops returns how many packets the data plane has dropped for a reason.
func drops(t *testing.T, d *Datapath, reason string) uint64 {
	t.Helper()
	counters, err := d.CounterReader.Counters()
	if err != nil {
		t.Fatal(err)
	}
	return counters.Dropped[reason]
}

// Other users of the gateway's host reach no re-encryptor, and no program that listens at its port gets plaintext.
func TestReencryptorIsClosed(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, nil)
	w := newWorker(t, l.gateway, d, conn.TerminationReencryptors)
	l.echo(t)
	reencryptor, vip := netip.AddrPortFrom(ticket.Reencryptor(0), port), netip.AddrPortFrom(vip4, port)
	_, err := l.gateway.connect(reencryptor)
	wantRefused(t, "a user's connection to a stand-in", err)

	l.gateway.sendSyn(t, netip.AddrPortFrom(ticket.LegSource, firstPort+9), reencryptor)
	labtest.WaitFor(t, func() bool { return drops(t, d, "unknown") > 0 }) // the reply has not reached the user
	l.gateway.run(t, "test -z \"$(ss -Hnt state syn-recv)\"")

	l.gateway.listen(t, netip.AddrPortFrom(netip.IPv4Unspecified(), port), nil)
	for _, ln := range w.listeners {
		// The socket stops listening, but stays in the data plane's map.
		raw, err := ln.(*net.TCPListener).SyscallConn()
		labtest.Must(t, err)
		labtest.Must(t, raw.Control(func(fd uintptr) { err = unix.Shutdown(int(fd), unix.SHUT_RD) }))
		labtest.Must(t, err)
	}
	_, err = w.try(serviceTicket(realClientAt(vip, 40000)))
	wantRefused(t, "stand-ins with a socket that no longer listens", err)
	_, err = l.client.connect(vip)
	wantRefused(t, "termination with a socket that no longer listens", err)

	for _, ln := range w.listeners {
		labtest.Must(t, ln.Close())
	}
	_, err = w.try(serviceTicket(realClientAt(vip, 40001)))
	wantRefused(t, "stand-ins without a listener", err)
	_, err = l.client.connect(vip)
	wantRefused(t, "termination without a listener", err)
}

// A host in the network cannot pose as the worker.
func TestLoopbackAddressFromNetwork(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, nil)
	l.echo(t)
	l.client.run(t, `sysctl -qw net.ipv4.conf.all.route_localnet=1
		ip route del table local 127.0.0.0/8
		ip route add 127.77.0.1 via 10.1.0.1`)
	echo(t, l.client.dial(t, netip.AddrPortFrom(vip4, port)), "the client knows the gateway's MAC address")
	l.client.sendSyn(t, netip.MustParseAddrPort("10.1.0.2:0"), ticket.Rendezvous)
	echo(t, l.client.dial(t, netip.AddrPortFrom(vip4, port)), "the SYN has arrived")
	if n := drops(t, d, "unknown"); n > 0 {
		t.Errorf("the data plane has handled %d packets to the door", n)
	}
}

// Connections continue when their service gets or loses its termination, and while the data plane is missing.
func TestTerminationChanges(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, nil)
	l.echo(t)
	l.gateway.run(t, "sysctl -qw net.ipv4.tcp_syncookies=2")
	vip := netip.AddrPortFrom(vip4, port)
	plain := l.client.dial(t, vip)
	closed, err := l.client.dialFrom(t, 40000, vip)
	if err != nil {
		t.Fatal(err)
	}
	echo(t, closed, "its ports will be used again")
	if err := errors.Join(closed.SetLinger(0), closed.Close()); err != nil {
		t.Fatal(err)
	}
	labtest.WaitFor(t, func() bool { return len(connectionsOf(t, d, realClientAt(vip, 40000))) == 0 })

	w := newWorker(t, l.gateway, d, conn.TerminationClients)
	terminated, err := l.client.dialFrom(t, 40000, vip)
	if err != nil {
		t.Fatal(err)
	}
	inner := w.dial(t, serviceTicket(realClientAt(vip, 40000)))
	go w.echo()
	all := []*net.TCPConn{plain, terminated, inner}
	for _, c := range all {
		echo(t, c, "with TLS or SSH termination")
	}

	if _, err := d.Network.Attach(nil); err != nil {
		t.Fatal(err)
	}
	var interfaces []int
	l.gateway.do(t, func() error { interfaces = l.interfaces(t); return nil })
	for _, i := range interfaces { // as if another program had removed the filters
		if err := d.objs.Interfaces.Put(uint32(i), uint8(1)); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range all {
		fmt.Fprintln(c, "without the data plane")
	}
	labtest.WaitFor(t, func() bool { return retransmitted(t, plain) > 0 && retransmitted(t, inner) > 0 })
	l.gateway.do(t, func() error {
		_, err := d.Network.Attach(interfaces)
		return err
	})
	w.setTermination(t, conn.TerminationNone)
	for _, c := range all {
		expectLine(t, c, "without the data plane")
		echo(t, c, "without TLS or SSH termination")
	}
}

// A re-encryptor that joins gets the caller, and port checks go to the real server.
func TestJoinReencryptor(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.HasSession = true })
	w := newWorker(t, l.gateway, d, conn.TerminationReencryptors)
	l.startServers(t, answerWithLogin)
	set, results := l.startJoiner(t, d, 2, loginSession)
	set(0, conn.ServerUp)
	set(1, conn.ServerUp)
	realClient := realClientAt(netip.AddrPortFrom(vip6, port), 40000)
	c := w.dial(t, serviceTicket(realClient))
	ask := func() {
		t.Helper()
		fmt.Fprintln(c, "login")
		expectLine(t, c, "5")
	}
	ask()
	for server := range uint16(2) {
		set(server, conn.ServerOut)
		ask()
		set(server, conn.ServerUp)
		expectJoin(t, results, server)
		ask()
	}
	found := slices.DeleteFunc(connectionsOf(t, d, realClient), func(c conn.Conn) bool { return c.IsDirect })
	state, _ := d.Queries.Progress(found[0].ID)
	if got, want := state.Legs[0].Addr, netip.AddrPortFrom(netip.MustParseAddr("fd02::11"), port); got != want {
		t.Errorf("a port check goes to %v, want %v", got, want)
	}
}

// After a takeover the worker is gone. The successor knows the caller, and resets the servers.
func TestOrphans(t *testing.T) {
	t.Parallel()
	for _, isHandover := range []bool{false, true} {
		t.Run(fmt.Sprintf("handover=%v", isHandover), func(t *testing.T) {
			p := newPair(t, 64, nil)
			w, next := newWorker(t, p.hosts[0], p.planes[0], conn.TerminationClients), p.planes[1]
			newWorker(t, p.hosts[1], next, conn.TerminationClients)
			ends := make(chan error, 3)
			p.startServers(t, func(c net.Conn) {
				_, err := io.Copy(c, struct{ io.Reader }{c})
				ends <- err
			})
			realClient := realClientAt(netip.AddrPortFrom(vip4, port), 40000)
			echo(t, w.dial(t, directTicket(realClient, 0)), "not replicated")
			echo(t, w.dial(t, serviceTicket(realClient)), "replicated")
			labtest.WaitFor(t, func() bool { return len(connectionsOf(t, next, realClient)) > 0 })
			apply(t, next, slices.Collect(p.planes[0].Replication.Snapshot))
			if found := connectionsOf(t, next, realClient); len(found) != 1 || len(found[0].Legs) != 2 {
				t.Fatalf("the standby has %+v, want one connection with two legs", found)
			}
			var exact [][]byte
			if isHandover {
				next.table.key = p.planes[0].table.key
				exact = handOver(p.planes[0], 1<<63)
			}
			p.move(t, 1)
			if err := receive(slices.Values(exact), next.Replication.ApplyHandover); err != nil {
				t.Fatal(err)
			}
			maintain(t, next)
			if err := next.Rechecks.Recheck(0); err != nil {
				t.Fatal(err)
			}
			labtest.WaitFor(t, func() bool { return len(connectionsOf(t, next, realClient)) == 0 && len(ends) == 2 })
			if err := errors.Join(<-ends, <-ends); !errors.Is(err, unix.ECONNRESET) {
				t.Errorf("the servers read %v, want a reset", err)
			}
		})
	}
}

// The worker cannot repeat a request that a stateful server lacks, so the successor must report this server.
func TestOrphanHasMissed(t *testing.T) {
	t.Parallel()
	p := newPair(t, 64, func(s *Service) { s.Stateful = true })
	w, next := newWorker(t, p.hosts[0], p.planes[0], conn.TerminationClients), p.planes[1]
	newWorker(t, p.hosts[1], next, conn.TerminationClients)
	p.echo(t)
	if err := errors.Join(p.planes[0].Services.SetActive(0, 0), next.Services.SetActive(0, 0)); err != nil {
		t.Fatal(err)
	}
	p.planes[0].RuntimeSettings.SetGate(0, true) // one server will respond alone
	realClient := realClientAt(netip.AddrPortFrom(vip4, port), 40000)
	c := w.dial(t, serviceTicket(realClient))
	echo(t, c, "both servers")
	labtest.WaitFor(t, func() bool { return len(connectionsOf(t, next, realClient)) > 0 })
	p.server[1].run(t, "nft 'table inet loss { chain in { type filter hook input priority 0; tcp flags & psh != 0 drop; }; }'")
	echo(t, c, "only the first server")
	p.move(t, 1)
	maintain(t, next)
	if err := next.Rechecks.Recheck(0); err != nil {
		t.Fatal(err)
	}
	labtest.WaitFor(t, func() bool { missed, _ := next.Servers.Missed(1); return missed == 1 })
	if missed, _ := next.Servers.Missed(0); missed != 0 {
		t.Errorf("the first server has missed %d connections", missed)
	}
}

// A ticket waits for the lease. Meanwhile no other socket can use it.
func TestTicketWaitsForLease(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.Leased = true })
	w := newWorker(t, l.gateway, d, conn.TerminationClients)
	l.echo(t)
	books, err := bpfmap.View[planeTicketRegistry](d.objs.Tickets)
	if err != nil {
		t.Fatal(err)
	}
	table, realClient := &books[0], realClientAt(netip.AddrPortFrom(vip6, port), 40000)
	page := &table.Ticket[(atomic.LoadUint64(&table.Serial)+1)%uint64(len(table.Ticket))]
	done := make(chan error, 1)
	go func() {
		c, err := w.try(serviceTicket(realClient))
		if err == nil {
			err = c.Close()
		}
		done <- err
	}()
	labtest.WaitFor(t, func() bool { return atomic.LoadUint64(&page.Owner) > 1 })
	owner := atomic.LoadUint64(&page.Owner)
	address := netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, uint32(owner>>16))))
	l.gateway.sendSyn(t, netip.AddrPortFrom(address, 0), ticket.Rendezvous)
	labtest.WaitFor(t, func() bool { return drops(t, d, "unknown") > 0 })
	if found := connectionsOf(t, d, realClient); len(found) > 0 {
		t.Fatalf("without a lease the table has %+v", found)
	}
	if err := errors.Join(d.RuntimeSettings.SetLease(1, 1<<63), <-done); err != nil { // the worker repeats its SYN
		t.Fatal(err)
	}
}

// The worker learns of a narrow path to a client, also at an address that the host does not have. It also learns of one
// to a server, whose packets are larger than its own.
func TestWorkerLearnsMTU(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	routed := netip.MustParseAddrPort(fmt.Sprint("10.7.0.7:", port))
	d := l.open(t, func(s *Service) {
		s.Servers = []Server{serverAt(0, netip.MustParseAddr("fd09::2"))}
		s.Servers[0].Source = netip.MustParseAddr("fd01::1")
		if s.ID == 0 {
			s.Destinations = []netip.Addr{routed.Addr()}
		}
	})
	w := newWorker(t, l.gateway, d, conn.TerminationClients)
	far, _ := l.narrow(t)
	l.client.run(t, "ip route add 10.7.0.7 via 10.1.0.1")
	l.gateway.run(t, fmt.Sprintf(`ip route add local default dev lo table 7
		ip rule add to 10.7.0.7 ipproto tcp lookup 7
		ip rule add fwmark %d lookup 7`, ErrorMark))
	go w.echo()
	transfer(t, far.dial(t, routed), 1<<20)

	l.server[0] = far
	l.echo(t)
	transfer(t, w.dial(t, serviceTicket(realClientAt(routed, 40000))), 1<<20)
}
