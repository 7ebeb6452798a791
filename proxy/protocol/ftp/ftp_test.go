package ftp

import (
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/e2e/bubble"
	"sttcp/e2e/lab/labtest"
	"sttcp/proxy/conn"
)

// fakeKernel replaces the data plane, and records the calls.
type fakeKernel struct {
	returned []returned
	expected []expected
	events   []conn.Command
	joins    uint8 // what Refresh reports
}

type returned struct {
	from int
	text string
}

type expected struct {
	conn.DataConnection
	conn.DataPorts
}

func (k *fakeKernel) ForwardRewritten(p conn.Packet, payload []byte) error {
	k.returned = append(k.returned, returned{p.From, string(payload)})
	return nil
}

func (k *fakeKernel) ExpectData(c conn.DataConnection, to conn.DataPorts) error {
	k.expected = append(k.expected, expected{c, to})
	return nil
}

func (k *fakeKernel) SendCommand(_ conn.ID, e conn.Command) error {
	k.events = append(k.events, e)
	return nil
}

func (k *fakeKernel) Refresh(p *conn.Packet) bool {
	p.Joins = k.joins
	return true
}

const (
	service  = 3
	lagLimit = 4 * time.Second
)

func newRewriter() (*Rewriter, *fakeKernel) {
	k := &fakeKernel{}
	services := map[uint16]Service{service: {DataPorts: configs.PortRange{First: 30000, Last: 30009}, LagLimit: lagLimit}}
	return New(k, services, func(_, _ uint16) {}, slog.New(slog.DiscardHandler)), k
}

// packet returns a packet of a control connection with two legs. The primary is leg 1.
func packet(from int, requestEnd uint32, text string) conn.Packet {
	return conn.Packet{
		ID: conn.ID{Slot: 7, Generation: 1}, Service: service, From: from, RequestEnd: requestEnd, Payload: []byte(text), Legs: [2]bool{true, true}, Primary: 1,
		Servers: [2]uint16{0, 1}, Client: netip.MustParseAddrPort("10.9.0.10:4000"), Destination: netip.MustParseAddrPort("10.9.0.100:21"),
	}
}

const (
	reply0 = "227 Entering Passive Mode (10,9,0,11,39,15).\r\n"  // names port 39*256 + 15 = 9999
	reply1 = "227 Entering Passive Mode (10,9,0,12,39,116).\r\n" // names port 39*256 + 116 = 10100
)

func TestBothServersPorts(t *testing.T) {
	r, k := newRewriter()
	r.Packet(packet(1, 50, reply1))
	if len(k.returned) > 0 {
		t.Fatalf("the reply of one server was returned: %v", k.returned)
	}
	r.Packet(packet(0, 50, reply0))
	if len(k.expected) != 1 || k.expected[0].DataPorts != (conn.DataPorts{Control: conn.ID{Slot: 7, Generation: 1}, Ports: [2]uint16{9999, 10100}, Primary: 1}) {
		t.Fatalf("expected data connections: %+v", k.expected)
	}
	c := k.expected[0].DataConnection
	if c.Client.String() != "10.9.0.10" || c.Destination.String() != "10.9.0.100" || c.Port < 30000 || c.Port > 30009 {
		t.Errorf("expected data connection: %+v", c)
	}
	text := string(passiveReply([]byte(reply0), c.Address(), 0))
	if want := []returned{{0, text}, {1, text}}; !slices.Equal(k.returned, want) {
		t.Errorf("returned %v, want %v", k.returned, want)
	}
}

// The daemon is stopped between the replies of both servers. That must cost no leg.
func TestLateDaemon(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r, k := newRewriter()
		r.Packet(packet(1, 50, reply1))
		time.Sleep(2 * portTimeout)
		r.flush()
		r.Packet(packet(0, 50, reply0))
		if len(k.events) > 0 || len(k.returned) != 2 {
			t.Errorf("commands %+v, returned %v", k.events, k.returned)
		}
	})
}

func TestOneServerIsLost(t *testing.T) {
	r, k := newRewriter()
	alone := packet(1, 50, reply1)
	alone.Legs[0] = false
	r.Packet(alone)
	if len(k.returned) != 1 || len(k.expected) != 1 || k.expected[0].Ports != [2]uint16{0, 10100} {
		t.Errorf("returned %v, expected %+v", k.returned, k.expected)
	}
}

// A server says goodbye, restarts and joins, while its goodbye still waits for a reply of the other server.
func TestGoodbyeOfFormerLeg(t *testing.T) {
	r, k := newRewriter()
	goodbye := packet(0, 50, "421 Service closing.\r\n")
	r.Packet(goodbye)
	k.joins++
	r.exchanges[goodbye.ID].waited = errorTimeout
	if r.flush(); len(k.returned) > 0 || len(k.events) > 0 {
		t.Errorf("the new leg gets %v and %+v", k.returned, k.events)
	}
}

// TestOneServerNamesNoPort checks that a server loses its leg if only the other one names a port in reply to
// the client's command.
func TestOneServerNamesNoPort(t *testing.T) {
	r, k := newRewriter()
	p := packet(1, 50, reply1)
	p.Replied[0] = true
	r.Packet(p)
	r.exchanges[p.ID].waited = replyTimeout
	if r.flush(); len(k.returned) > 0 {
		t.Errorf("returned %v without the other server's port", k.returned)
	}
	r.exchanges[p.ID].waited = portTimeout
	r.flush()
	if len(k.returned) != 1 || k.expected[0].Ports != [2]uint16{0, 10100} || !slices.Equal(k.events, []conn.Command{{Kind: conn.CommandFails, Leg: 0}}) {
		t.Errorf("returned %v, expected %+v, events %+v", k.returned, k.expected, k.events)
	}
}

// TestReplyOfKnownLength checks a reply that the client has already got from the other server. It must become
// as long as that one. The packet also contains a second reply, which is not forwarded.
func TestReplyOfKnownLength(t *testing.T) {
	r, k := newRewriter()
	for _, length := range []int{99, 104} {
		p := packet(0, 50, "226-File transferred\r\n226 0.125 seconds, with a text that is longer than what most servers have to say about it\r\n250 next\r\n")
		p.Length = length
		r.Packet(p)
		if got := k.returned[len(k.returned)-1].text; len(got) != length || !strings.HasSuffix(got, "\r\n") || strings.Contains(got, "next") {
			t.Errorf("returned %q, want %d bytes", got, length)
		}
	}
}

func TestActiveModeIsRefused(t *testing.T) {
	r, k := newRewriter()
	r.Packet(packet(conn.Client, 50, "PORT 10,9,0,10,1,2\r\n"))
	r.Packet(packet(0, 50, "500 Unknown command.\r\n"))
	r.Packet(packet(1, 50, "500 'NONE': command not understood.\r\n"))
	r.Packet(packet(0, 60, "500 Unknown command.\r\n")) // this reply is for another command, so it must not change
	r.Packet(packet(1, 60, "500 Unknown command.\r\n"))
	if len(k.returned) != 5 {
		t.Fatalf("returned %v", k.returned)
	}
	if got := k.returned[0]; got != (returned{conn.Client, "NONE 10,9,0,10,1,2\r\n"}) {
		t.Errorf("the servers get %v", got)
	}
	if a, b := k.returned[1].text, k.returned[2].text; a != b || !strings.HasPrefix(a, "500 Active mode does not work here") {
		t.Errorf("the client gets %q or %q", a, b)
	}
	if got := strings.TrimRight(k.returned[3].text, " \r\n"); got != "500 Unknown command." {
		t.Errorf("another command's reply became %q", got)
	}
}

func TestEndOfTransfer(t *testing.T) {
	r, k := newRewriter()
	r.Packet(packet(0, 50, "226-File transferred\r\n226 0.1 seconds\r\n"))
	r.Packet(packet(1, 50, "226-File transferred\r\n226 0.125 seconds\r\n"))
	if len(k.returned) != 2 || k.returned[0].text != k.returned[1].text || len(k.expected) > 0 {
		t.Fatalf("returned %v, expected %v", k.returned, k.expected)
	}
	if got := strings.TrimRight(k.returned[0].text, " \r\n"); got != "226-File transferred\r\n226 0.125 seconds" {
		t.Errorf("the client gets %q", got)
	}
}

// TestEndOfTransferWaitsForBackup keeps the client's next command from overtaking an upload at the slower server.
func TestEndOfTransferWaitsForBackup(t *testing.T) {
	r, k := newRewriter()
	p := packet(1, 50, "226 Transfer complete.\r\n")
	p.Replied = [2]bool{true, true} // with 150
	r.Packet(p)
	r.exchanges[p.ID].waited = replyTimeout
	r.flush()
	if len(k.returned) > 0 {
		t.Fatalf("returned %v before lag.limit", k.returned)
	}
	r.exchanges[p.ID].waited = lagLimit
	r.flush()
	if len(k.returned) != 1 {
		t.Errorf("returned %v after lag.limit", k.returned)
	}
}

// TestLastWords checks that the client does not get the error of a failing server, which arrives in two packets.
func TestLastWords(t *testing.T) {
	r, k := newRewriter()
	r.Packet(packet(1, 50, "500 OOPS: "))
	r.Packet(packet(0, 50, "229 Entering Extended Passive Mode (|||9999|)\r\n"))
	if len(k.returned) > 0 {
		t.Fatalf("a reply was returned before the other one was complete: %v", k.returned)
	}
	rest := packet(1, 50, "priv_sock_get_result\r\n")
	rest.Seq, rest.Early = uint32(len("500 OOPS: ")), true
	r.Packet(rest)
	if want := []conn.Command{{Kind: conn.CommandFails, Leg: 1}}; !slices.Equal(k.events, want) {
		t.Errorf("the data plane was events %v, want %v", k.events, want)
	}
	if len(k.returned) != 1 || !strings.HasPrefix(k.returned[0].text, "229 ") || k.expected[0].Ports != [2]uint16{9999, 0} {
		t.Errorf("returned %v, expected %v", k.returned, k.expected)
	}
}

func TestPieces(t *testing.T) {
	r, k := newRewriter()
	for l := range 2 {
		seq := uint32(0)
		for _, text := range []string{"500 OOPS: ", "cannot change directory", "\r\n"} {
			p := packet(l, 50, text)
			p.Seq, p.Early = seq, seq > 0
			r.Packet(p)
			seq += uint32(len(text))
		}
	}
	late := packet(0, 60, "500 too early\r\n")
	late.Early = true
	r.Packet(late)
	if len(k.returned) != 2 || strings.TrimRight(k.returned[0].text, " \r\n") != "500 OOPS: cannot change directory" {
		t.Errorf("returned %v", k.returned)
	}
}

// TestErrorOfOneServer checks an error that only one server reports. The client gets it if the other server is
// silent, but not if that one has replied.
func TestErrorOfOneServer(t *testing.T) {
	for _, replied := range []bool{false, true} {
		r, k := newRewriter()
		p := packet(1, 50, "451 Local error.\r\n")
		p.Replied[0] = replied
		r.Packet(p)
		r.exchanges[p.ID].waited = errorTimeout
		r.flush()
		if fails := len(k.events) == 1; fails != replied || len(k.returned) == 1 == replied {
			t.Errorf("other server has replied: %v: the data plane was events %v, and returned %v", replied, k.events, k.returned)
		}
	}
}

func TestOtherRepliesStay(t *testing.T) {
	r, k := newRewriter()
	r.Packet(packet(0, 50, "227 Logout.\r\n"))
	if want := []returned{{0, "227 Logout.\r\n"}}; !slices.Equal(k.returned, want) {
		t.Errorf("returned %v, want %v", k.returned, want)
	}
}

// TestChangeOfFiles checks that a reply waits until the server that disagrees is stale. An empty reply never arrives.
func TestChangeOfFiles(t *testing.T) {
	for _, c := range []struct {
		backup, primary, want string
		remaining             []uint16
	}{
		{"250", "250", "250", []uint16{0, 1}},
		{"550", "250", "250", []uint16{1}},
		{"250", "550", "550", []uint16{1}},
		{"250", "421", "250", []uint16{0}},
		{"", "250", "250", []uint16{1}},
		{"", "550", "550", []uint16{1}},
		{"250", "", "250", []uint16{0}},
	} {
		r, k := newRewriter()
		var remaining []uint16
		areStale := false
		r.services[service] = Service{Exclude: func(except []uint16) bool {
			remaining = except
			return areStale
		}}
		for leg, code := range []string{c.backup, c.primary} {
			if p := packet(leg, 50, code+" Text.\r\n"); code != "" {
				p.IsWrite = true
				r.Packet(p)
			}
		}
		for range errorTimeout / flushEvery {
			r.flush()
		}
		if len(k.returned) > 0 || !slices.Equal(remaining, c.remaining) {
			t.Errorf("%+v: servers %v remain, and %v has not waited for that", c, remaining, k.returned)
		}
		areStale = true
		if r.flush(); len(k.returned) != len(c.remaining) || k.returned[0].text[:3] != c.want {
			t.Errorf("%+v: returned %v", c, k.returned)
		}
	}
}

// defectiveKernel panics when a reply is forwarded.
type defectiveKernel struct{ *fakeKernel }

func (defectiveKernel) ForwardRewritten(conn.Packet, []byte) error { panic("a defect") }

func TestPanicResetsOneConnection(t *testing.T) {
	labtest.ContainPanics(t, 2)
	r, k := newRewriter()
	r.kernel = defectiveKernel{k}
	r.Packet(packet(0, 1, "200 OK\r\n"))
	r.Packet(packet(0, 2, reply0))
	for r.flush() {
	}
	if kills := slices.DeleteFunc(k.events, func(c conn.Command) bool { return c.Kind != conn.CommandKill }); len(kills) != 2 {
		t.Errorf("%d resets, want one for the reply that has passed at once, and one for the reply that has waited", len(kills))
	}
}
