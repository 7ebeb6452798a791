package datapath

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/dataplane/datapath/relay"
	"sttcp/proxy/types/conn"
)

const ethernetHeader = 14

// packetFixture is a gateway whose clients and servers are made-up packets (BPF_PROG_TEST_RUN). Its service has SourceClient,
// with which a connection has the most flows.
type packetFixture struct {
	*Datapath
	t         *testing.T
	host      *host
	sent      []uint32 // by client: the bytes that it has sent
	responses []uint32 // by client: its acknowledgement number
	random    *rand.Rand
	inPlane   time.Duration // how long the data plane has run for all packets but SYNs
	frame     [ethernetHeader + 40 + 1]byte
}

var syntheticServers = [2]netip.AddrPort{netip.MustParseAddrPort("10.2.0.11:80"), netip.MustParseAddrPort("10.2.0.12:80")}

const (
	syntheticISS              = 1000 // of all ends
	flagSYN, flagRST, flagACK = 2, 4, 16
	admittedMark              = 0x57a70000 // WAITING in open.h
)

func newPacketFixture(t *testing.T, connections int) *packetFixture {
	t.Helper()
	labtest.NeedRoot(t)
	s := &packetFixture{t: t, random: labtest.Rand(t), host: newHost(t)}
	s.host.run(t, `ip link add sink up type veth peer name void && ip link set void up && ip addr add 10.0.0.1/24 dev sink`)
	s.host.run(t, `ip neigh add 10.0.0.2 lladdr 02:00:00:00:00:02 dev sink && ip route add default via 10.0.0.2`)
	s.load(Config{Dir: pinDir(t), Connections: connections, Replicates: true, hasNoReserve: true})
	return s
}

// load opens the data plane as a new daemon would.
func (p *packetFixture) load(cfg Config) {
	p.t.Helper()
	p.host.do(p.t, func() (err error) {
		p.Datapath, err = Open(cfg)
		return err
	})
	d := p.Datapath
	p.t.Cleanup(func() { d.Close() })
	service := Service{
		Destinations: []netip.Addr{vip4}, Ports: []configs.PortRange{{First: port, Last: port}}, Legs: 2, Source: SourceClient,
		KeepAlive: time.Hour,
	}
	for i, at := range syntheticServers {
		server := serverAt(i, at.Addr())
		server.Port = at.Port()
		service.Servers = append(service.Servers, server)
	}
	if err := d.Services.SetServices([]Service{service}); err != nil {
		p.t.Fatal(err)
	}
}

func syntheticClient(n int) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 80, byte(n >> 23), byte(n >> 15)}), uint16(1<<15|n))
}

// send passes a segment with 0 or 1 bytes of payload to the data plane.
func (p *packetFixture) send(from, to netip.AddrPort, flags uint8, seq, ack uint32, payload int) error {
	frame := p.frame[:ethernetHeader+40+payload]
	ip, tcp := frame[ethernetHeader:], frame[ethernetHeader+20:]
	binary.BigEndian.PutUint16(frame[12:], unix.ETH_P_IP)
	ip[0], ip[3], ip[8], ip[9] = 0x45, byte(len(ip)), 64, unix.IPPROTO_TCP
	*(*[4]byte)(ip[12:]), *(*[4]byte)(ip[16:]) = from.Addr().As4(), to.Addr().As4()
	clear(ip[10:12])
	binary.BigEndian.PutUint16(ip[10:], relay.Checksum(ip[:20]))
	binary.BigEndian.PutUint32(tcp, uint32(from.Port())<<16|uint32(to.Port()))
	binary.BigEndian.PutUint64(tcp[4:], uint64(seq)<<32|uint64(ack))
	tcp[12], tcp[13], tcp[14] = 5<<4, flags, 0xff
	clear(tcp[16:18])
	pseudoHeader := slices.Concat(ip[12:20], []byte{0, unix.IPPROTO_TCP, 0, byte(len(tcp))})
	binary.BigEndian.PutUint16(tcp[16:], relay.Checksum(append(pseudoHeader, tcp...)))
	if flags == flagSYN {
		_, err := p.objs.Plane.Run(&ebpf.RunOptions{Data: frame, Context: [3]uint32{2: admittedMark}}) // struct __sk_buff up to its mark
		return err
	}
	_, took, err := p.objs.Plane.Benchmark(frame, 1, nil)
	p.inPlane += took
	return err
}

// entryOf returns the entry of a client, or nil.
func (p *packetFixture) entryOf(n int) *tableEntry {
	if f := p.table.flows.find(conn.TupleBetween(syntheticClient(n), service4)); f != noFlow {
		return &p.table.entries[f.slot()]
	}
	return nil
}

var errRefused = errors.New("the data plane has opened no connection")

// connect opens the connection of the next client. Call it, as all methods that send, in the host's namespace.
func (p *packetFixture) connect() error {
	n := len(p.sent)
	from := syntheticClient(n)
	syn := struct {
		Tuple conn.RawTuple
		Seq   uint32
	}{conn.TupleBetween(from, service4), syntheticISS}
	err := errors.Join(p.objs.Admitted.Put(&syn, make([]byte, p.objs.Admitted.ValueSize())), p.send(from, service4, flagSYN, syntheticISS, 0, 0))
	e := p.entryOf(n)
	if e == nil {
		return errors.Join(err, errRefused)
	}
	err = errors.Join(err, p.answer(e, flagSYN|flagACK, syntheticISS, syntheticISS+1))
	p.sent, p.responses = append(p.sent, 0), append(p.responses, e.Conn.Sent.Iss+1)
	return errors.Join(err, p.send(from, service4, flagACK, syntheticISS+1, p.responses[n], 0))
}

// answer sends a segment of both servers. ack is in the client's numbers.
func (p *packetFixture) answer(e *tableEntry, flags uint8, seq, ack uint32) (err error) {
	for l := range e.Server {
		source, server := e.End[l].To.AddrPorts()
		err = errors.Join(err, p.send(server, source, flags, seq, ack+e.Conn.Leg[l].ToServer.After, 0))
	}
	return err
}

// connectMore opens some connections.
func (p *packetFixture) connectMore(n int) {
	p.t.Helper()
	p.host.do(p.t, func() (err error) {
		for i := 0; i < n && err == nil; i++ {
			err = p.connect()
		}
		return err
	})
}

// request sends a byte of a client, and the acknowledgements of both servers.
func (p *packetFixture) request(n int) error {
	from, seq := syntheticClient(n), syntheticISS+1+p.sent[n]
	p.sent[n]++
	err := p.send(from, service4, flagACK, seq, p.responses[n], 1)
	if e := p.entryOf(n); e != nil {
		err = errors.Join(err, p.answer(e, flagACK, syntheticISS+1, seq+1))
	}
	return err
}

// wantServed checks that the data plane passes a request of each of these clients, and acknowledges it.
func (p *packetFixture) wantServed(first, end int) {
	p.t.Helper()
	p.host.do(p.t, func() error {
		for n := first; n < end; n++ {
			if err, e := p.request(n), p.entryOf(n); err != nil || e == nil || e.Conn.Sent.Ack != syntheticISS+1+p.sent[n] {
				return errors.Join(err, fmt.Errorf("client %d is not served", n))
			}
		}
		return nil
	})
}

// reset ends the connections of some clients.
func (p *packetFixture) reset(first, end int) {
	p.t.Helper()
	p.host.do(p.t, func() (err error) {
		for n := first; n < end; n++ {
			err = errors.Join(err, p.send(syntheticClient(n), service4, flagRST, syntheticISS+1+p.sent[n], 0, 0))
		}
		return err
	})
}

func (p *packetFixture) wantFull() {
	p.t.Helper()
	if err := p.host.Do(p.connect); !errors.Is(err, errRefused) {
		p.t.Fatalf("one more connection: %v, want a refusal", err)
	}
}

func (p *packetFixture) count() (all int) {
	p.Queries.CountByClass(func(_ conn.Conn, n int) { all += n })
	return all
}

// numberIn returns the number after a key in a file of /proc.
func numberIn(t *testing.T, file, key string) int {
	t.Helper()
	text, err := os.ReadFile(file)
	match := regexp.MustCompile(key + `:\s*(\d+)`).FindSubmatch(text)
	if match == nil {
		t.Fatalf("%s has no %s (%v)", file, key, err)
	}
	n, _ := strconv.Atoi(string(match[1]))
	return n
}

// kernelMemory returns the bytes of all pinned maps, without the payload in the store.
func (p *packetFixture) kernelMemory() (bytes int) {
	for _, m := range pinned(&p.objs.planeMaps) {
		bytes += numberIn(p.t, fmt.Sprint("/proc/self/fdinfo/", m.FD()), "memlock")
	}
	return bytes - storeSize(p.cfg.Connections)
}

// processMemory returns the bytes of this process without garbage, and without the data plane's maps.
func processMemory(t *testing.T) int {
	debug.FreeOSMemory()
	return numberIn(t, "/proc/self/status", "RssAnon") << 10
}

// cost returns the processor time of a call in the host's namespace, with that of the data plane.
func (p *packetFixture) cost(f func() error) (took time.Duration) {
	p.t.Helper()
	p.host.do(p.t, func() error {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		var before, after unix.Timespec
		err := errors.Join(unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &before), f(), unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &after))
		took = time.Duration(after.Nano() - before.Nano())
		return err
	})
	return took
}

func median(all []time.Duration) time.Duration { return slices.Sorted(slices.Values(all))[len(all)/2] }

// packetCost returns the data plane's time for a packet, in the median request of random ones of the first clients.
func (p *packetFixture) packetCost(clients int) time.Duration {
	var all []time.Duration
	p.host.do(p.t, func() (err error) {
		for range 2000 {
			before := p.inPlane
			err = errors.Join(err, p.request(p.random.IntN(clients)))
			all = append(all, (p.inPlane-before)/3)
		}
		return err
	})
	return median(all)
}

// failover does what the controller does when a server goes down, while ten clients are active.
func (p *packetFixture) failover() (err error) {
	for n := range 10 {
		err = errors.Join(err, p.request(n))
	}
	p.count()
	return errors.Join(err, p.Servers.SetServer(2, conn.ServerDown), p.Rechecks.Recheck(0)) // no connection has this server, so the next round is the same
}

// takeover does what the controller does when the gateway becomes active, and passes the first packet.
func (p *packetFixture) takeover() error {
	return errors.Join(p.Roles.SetStandby(0, true), p.Roles.SetStandby(0, false), p.Rechecks.Recheck(0), p.request(0))
}

// TestMillion compares a full table with one of a thousand connections. Only with STTCP_FULL=1 does it have a million, and
// judge the times and the daemon's memory.
func TestMillion(t *testing.T) {
	const few = 1000
	many, rounds, isFull := 5000, 1, labtest.Full()
	if isFull {
		many, rounds = 1_000_000, 15
	}
	small := newPacketFixture(t, few)
	small.connectMore(few)
	small.count()
	before := processMemory(t)
	large := newPacketFixture(t, many)
	large.connectMore(many)
	t.Logf("the index reads all entries in %v", large.cost(func() error { large.count(); return nil }))
	if n := large.count(); n != many {
		t.Fatalf("%d of %d connections are open", n, many)
	}
	inKernel, inProcess := (large.kernelMemory()-small.kernelMemory())/(many-few), 0
	if isFull {
		inProcess = (processMemory(t)-before)/many - 8 // sent and answers are the test's
	}
	t.Logf("a connection takes %d bytes in the kernel, and %d in the daemon", inKernel, inProcess)
	const most = 1336 + daemonBytesPerSlot // docs/HOST.md says 1.4 KiB
	if inKernel+inProcess > most {
		t.Errorf("a connection takes more than %d bytes", most)
	}
	large.wantServed(many-few, many)
	large.wantFull()
	for _, n := range []int{many - 1, few + 1} { // the search has marked their words as full
		large.reset(n, n+1)
		large.connectMore(1)
	}
	large.wantFull()

	compare := func(what string, costOf func(*packetFixture) time.Duration) (growth float64) {
		var costs [2][]time.Duration
		for range rounds {
			for i, s := range []*packetFixture{small, large} {
				s.count() // as Maintain would
				costs[i] = append(costs[i], costOf(s))
			}
		}
		growth = float64(median(costs[1])) / float64(median(costs[0]))
		t.Logf("%s: %v with %d connections, %v with %d (%.2f)", what, median(costs[0]), few, median(costs[1]), many, growth)
		return growth
	}
	worst := max(
		compare("a refusal", func(s *packetFixture) time.Duration { return s.cost(func() error { _ = s.connect(); return nil }) }),
		compare("a packet of 1,000 clients", func(s *packetFixture) time.Duration { return s.packetCost(few) }),
		compare("a packet of all clients", func(s *packetFixture) time.Duration { return s.packetCost(len(s.sent)) }),
		compare("a failover", func(s *packetFixture) time.Duration { return s.cost(s.failover) }),
		compare("a takeover", func(s *packetFixture) time.Duration { return s.cost(s.takeover) }),
	)
	if isFull && worst >= 2 {
		t.Errorf("a cost has grown by the factor %.2f", worst)
	}
}

// A table grows at once, and shrinks when the connections in its last slots have ended. All connections go on.
func TestResize(t *testing.T) {
	t.Parallel()
	s := newPacketFixture(t, 70)
	table := s.Table()
	resize := func(connections, wantSlots int) {
		t.Helper()
		cfg := s.cfg
		cfg.Connections = connections
		if s.load(cfg); s.Slots() != wantSlots || s.Table() != table {
			t.Fatalf("table %s has %d slots, want %s with %d", s.Table(), s.Slots(), table, wantSlots)
		}
	}
	s.connectMore(70)
	s.wantFull()
	resize(200, 200)
	s.connectMore(130)
	s.wantFull()
	s.wantServed(0, 200)

	resize(100, 200)
	s.reset(100, 199)
	s.wantFull()
	was, err := readDescription(s.pins)
	if err != nil {
		t.Fatal(err)
	}
	if size, err := nextSize(s.objs.Entries, uint32(s.cfg.Connections), was, was.Layout); size != 200 || err != nil {
		t.Errorf("the table would shrink to %d slots, although the last one has a connection (%v)", size, err)
	}
	s.wantServed(199, 200)
	s.reset(199, 200)
	resize(100, 100)
	s.wantServed(0, 100)
	if n := s.count(); n != 100 {
		t.Errorf("%d connections, want 100", n)
	}
}
