package hostile

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gopacket/gopacket/layers"
	"golang.org/x/sys/unix"

	"sttcp/cmd/admin/events"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// The ports of the services. All but the web service lead to echoPort.
const (
	echoPort = 9000 + iota
	twoLegsPort
	linesPort
	limitedPort
	webPort = 80
)

const (
	lagLimit       = 2 * time.Second
	perClientLimit = 2
)

// fixture has its servers behind a router, so that a packet can expire after it has passed the gateway.
//
//	client, stranger, g1 ---- router ---- s1, s2
type fixture struct {
	*world.World
	*forger

	strangers atomic.Int64 // connections that the echo servers have open, other than those of bystanders
}

func newFixture(t *testing.T) *fixture {
	hosts := append(lab.Standard("client", "router", "g1"),
		lab.Spec{Name: "stranger", Number: 66, Networks: []int{lab.LAN}},
		lab.Spec{Name: "s1", Number: 11, Networks: []int{lab.Outside}},
		lab.Spec{Name: "s2", Number: 12, Networks: []int{lab.Outside}})
	fi := &fixture{World: world.WithHosts(t, lab.Options{Hosts: hosts})}
	fi.forger = newForger(fi.World, fi.Lab.Host("stranger"))
	fi.Serve((&world.WebDialog{IsNameless: true}).Serve)
	fi.Must(fi.Lab.Host("s2").Sysctl("net.ipv4.tcp_syncookies=2")) // as during a SYN flood
	fi.serveEcho("s1")
	fi.serveEcho("s2")
	echo := func(name string, port int, keys string) rig.Service {
		servers := []string{fmt.Sprint("s1:", echoPort), fmt.Sprint("s2:", echoPort)}
		return rig.Service{Name: name, Ports: fmt.Sprint(port), Servers: servers, Extra: "proxy_protocol: v1\n" + keys}
	}
	twoLegs := fmt.Sprintf("legs: 2\nlag: {limit: %v}\n", lagLimit)
	fi.MustStart(rig.Config{Services: []rig.Service{
		echo("one", echoPort, "legs: 1"),
		echo("two", twoLegsPort, twoLegs),
		echo("lines", linesPort, twoLegs+"session: {replay: nothing, framing: lines}"),
		echo("limited", limitedPort, fmt.Sprint("legs: 1\nmaxconn_per_client: ", perClientLimit)),
		{Name: "web", Ports: fmt.Sprint(webPort), Extra: "protocol: http"},
	}})
	return fi
}

// serveEcho starts a server that checks each connection's PROXY header (P8), and then echoes the lines.
func (fi *fixture) serveEcho(host string) {
	var listener net.Listener
	fi.Must(fi.Lab.Host(host).Do(func() (err error) {
		listener, err = (&net.ListenConfig{KeepAlive: -1}).Listen(fi.Ctx, "tcp4", fmt.Sprint(":", echoPort))
		return err
	}))
	var handlers sync.WaitGroup
	var accepted []net.Conn
	accepting := make(chan struct{})
	go func() {
		defer close(accepting)
		for c, err := listener.Accept(); err == nil; c, err = listener.Accept() {
			accepted = append(accepted, c)
			handlers.Go(func() { fi.echo(c) })
		}
	}()
	fi.Cleanup(func() {
		_ = listener.Close()
		<-accepting
		for _, c := range accepted {
			_ = c.Close()
		}
		handlers.Wait()
	})
}

// trueHeader matches the headers of the bystanders, the stranger and the health checks.
var trueHeader = regexp.MustCompile(`^PROXY TCP4 10\.9\.0\.(10|66|100) 10\.[89]\.0\.\d+ \d+ 900\d\r\n$`)

func (fi *fixture) echo(c net.Conn) {
	defer c.Close()
	fi.strangers.Add(1)
	lines := bufio.NewReader(c)
	header, err := lines.ReadString('\n')
	if header != "" && !trueHeader.MatchString(header) {
		fi.Errorf("a server's stream begins with %.100q", header)
	}
	if strings.Contains(header, " 10.9.0.10 ") {
		fi.strangers.Add(-1)
	} else {
		defer fi.strangers.Add(-1)
	}
	for err == nil {
		var line string
		if line, err = lines.ReadString('\n'); err == nil {
			_, err = io.WriteString(c, line)
		}
	}
}

func oneOf[T any](r *rand.Rand, values ...T) T { return values[r.IntN(len(values))] }

func anyTTL(r *rand.Rand) uint8 { return oneOf(r, usualTTL, usualTTL, 0, 1, 2, uint8(r.Uint32())) }

// attack opens a connection, and sends any packets for it. Most numbers lie at or near a place that means something to the gateway
// or to a server.
func (fi *fixture) attack(r *rand.Rand) {
	c, isAccepted := fi.open(oneOf[layers.TCPPort](r, echoPort, twoLegsPort, linesPort, webPort), r.Uint32(), anyTTL(r))
	if !isAccepted {
		return
	}
	header := fmt.Sprintf("PROXY TCP4 127.0.0.10 %v %d %d\r\n", lab.VIP4, c.port, c.service)
	headerLength := uint32(len(header) - len("127.0.0.10") + len(fi.address.String()))
	end := c.first
	if r.IntN(2) == 0 {
		fi.send(c.segment())
		request := c.segment()
		request.payload = []byte("GET /n HTTP/1.1\r\nHost: web\r\n\r\n")
		fi.send(request)
		fi.await(c, "the response", func(reply *layers.TCP) bool { return len(reply.Payload) > 0 })
		end += uint32(len(request.payload))
	}
	near := func(places ...uint32) uint32 {
		offset := oneOf(r, 0, 0, 0, 0, 1, r.Uint32N(100), r.Uint32())
		return oneOf(r, places...) + oneOf(r, offset, -offset)
	}
	for range 1 + r.IntN(8) {
		if r.IntN(8) == 0 {
			code := oneOf(r, layers.ICMPv4CodeFragmentationNeeded, uint8(r.IntN(16)))
			fi.reportError(c, layers.CreateICMPv4TypeCode(layers.ICMPv4TypeDestinationUnreachable, code), uint16(r.IntN(1500)))
			continue
		}
		s := c.segment()
		s.Seq, s.Ack = near(c.first, c.first-headerLength, end, end, end), near(c.expected)
		s.FIN, s.SYN, s.RST, s.URG, s.ACK = r.IntN(8) == 0, r.IntN(10) == 0, r.IntN(5) == 0, r.IntN(5) == 0, r.IntN(10) != 0
		s.Urgent, s.Window = uint16(r.Uint32N(2*headerLength)), oneOf(r, s.Window, s.Window, 0, uint16(r.Uint32()))
		s.stamp(near(firstTimestamp))
		s.payload = oneOf(r, nil, nil, []byte("\n"), []byte(header+"x\n"), bytes.Repeat([]byte("x"), r.IntN(500)))
		if r.IntN(8) == 0 { // a SYN cookie depends only on the difference of both numbers
			s.Seq, s.Ack = c.first-uint32(len(s.payload)), c.expected-uint32(len(s.payload))
		}
		s.ttl, s.checksum = anyTTL(r), oneOf(r, correct, correct, correct, wrong, pseudoHeader)
		s.claimsRaisedTTL = r.IntN(8) == 0
		fi.send(s)
		end = s.Seq + uint32(len(s.payload))
	}
}

// bystander connects an honest client to a service, and keeps it busy.
func (fi *fixture) bystander(port int) *rig.Client {
	c, err := rig.Dial(fi.Ctx, fi.Lab.Host("client"), netip.AddrPortFrom(lab.VIP4, uint16(port)))
	fi.Must(err)
	fi.Cleanup(func() { _ = c.Close() })
	if port == webPort {
		return fi.Converse(c, &world.WebDialog{Address: lab.VIP4}, world.UsualPause)
	}
	client := rig.Repeat(world.UsualPause, func() error { return c.Ask("hello", "hello") })
	client.Conn = c
	fi.GoesOn(client)
	return client
}

// TestHostileClient checks P8 to P10 with a real gateway and real servers, while a stranger sends random packets.
func TestHostileClient(t *testing.T) {
	t.Parallel()
	fi, r := newFixture(t), labtest.Rand(t)
	bystanders := []*rig.Client{fi.bystander(twoLegsPort), fi.bystander(linesPort), fi.bystander(webPort)}
	changesAtStart := len(fi.Events(events.ServerState))
	for range labtest.Size(1000, 5000, 20_000) {
		fi.attack(r)
	}

	// The gateway waits for up to four times lag.limit until it blames a server that lacks bytes.
	const requests = int64(5 * lagLimit / world.UsualPause)
	fi.ForAll(len(bystanders), func(i int) error { return bystanders[i].Reach(fi.Ctx, bystanders[i].Value()+requests) })
	for _, b := range bystanders {
		fi.AwaitStatusOf(b.Conn, "a bystander's protection", func(c status.Connection) bool { return c.Protected })
	}
	if changes := fi.Events(events.ServerState)[changesAtStart:]; len(changes) > 0 {
		t.Errorf("servers have changed their states: %+v", changes)
	}
	st, err := fi.Gateway.Admin.Status(fi.Ctx)
	fi.Must(err)
	for _, f := range st.Findings {
		if slices.Contains([]status.FindingKind{status.Outage, status.NoHealthyServer, status.Unanswered, status.OptionsDiffer}, f.Kind) {
			t.Errorf("the status reports: %s", f.Text)
		}
	}

	// What the servers keep after this command is unknown to the gateway.
	fi.Operate("connections", "kill", "--yes", fi.address.String())
	fi.Until("the end of the stranger's connections at the servers", func() error {
		if n := fi.strangers.Load(); n > 0 {
			return fmt.Errorf("the servers keep %d connections", n)
		}
		return nil
	})
	fi.End(bystanders...)
}

// The gateway checks a limit again when a handshake completes, which a client must not evade by an unusual flag.
func TestHandshakesCompleteOnlyWithinLimit(t *testing.T) {
	t.Parallel()
	fi := newFixture(t)
	var opened []forgedConn
	for range 3 * perClientLimit {
		c, _ := fi.open(limitedPort, 1, usualTTL)
		opened = append(opened, c)
	}
	for _, c := range opened {
		s := c.segment()
		s.SYN = true
		fi.send(s)
		fi.send(c.segment())
	}
	fi.open(echoPort, 1, usualTTL) // the gateway handles packets in order
	if n := fi.Service("limited").Connections; n != perClientLimit {
		t.Errorf("the service has %d connections, want %d", n, perClientLimit)
	}
}

// With TTL security (RFC 5082), both ends send with a TTL of 255, and drop packets that have passed too many routers.
func TestHighTTLIsKept(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	for _, host := range []string{world.ClientHost, "s1", "s2"} {
		w.Must(w.Lab.Host(host).Sysctl("net.ipv4.ip_default_ttl=255"))
	}
	w.Serve(world.TestServer(echoPort))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "echo", Ports: fmt.Sprint(echoPort)}}})
	for _, host := range []string{world.ClientHost, "s1", "s2"} {
		_, err := w.Lab.Host(host).DropArriving("tcp sport < 32768 ip ttl < 253") // after the gateway and a router; not for health checks
		w.Must(err)
	}
	w.Echoes(w.Dial(lab.VIP4, echoPort))
}

// The RST must pass a router, even if it is the first packet that the data plane sends.
func TestTTLOfRefusal(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(echoPort))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "echo", Ports: fmt.Sprint(echoPort)}}})
	w.Operate("server", "maint", "s1", "--yes")
	w.Operate("server", "maint", "s2", "--yes")
	if _, err := rig.Dial(w.Ctx, w.Lab.Host(world.ClientHost), netip.AddrPortFrom(lab.VIP4, echoPort)); !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("the client was not refused: %v", err)
	}
}

// A SYN with any TTL reaches a server behind a router.
func TestTTLOfSYN(t *testing.T) {
	t.Parallel()
	fi := newFixture(t)
	for _, ttl := range []uint8{1, 2, 32, 33, 64, 128, 129, 160, 200, 255} {
		if _, isAccepted := fi.open(echoPort, 1, ttl); !isAccepted {
			t.Errorf("a SYN with a TTL of %d is refused", ttl)
		}
	}
}
