package capture

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"sttcp/e2e/lab/labtest"
	"sttcp/proxy/conn"
	"sttcp/proxy/datapath"
	"sttcp/proxy/panics"
)

// wire makes the segments of one connection, whose primary has leg 1. The tests give numbers as offsets in the streams.
type wire struct {
	*follower
	wiring        datapath.Wiring
	firstResponse [2]uint32 // on the wire
}

func newWire(firstRequest uint32, firstResponse [2]uint32) *wire {
	w := &wire{firstResponse: firstResponse}
	w.wiring = datapath.Wiring{
		FirstRequest: firstRequest, ToServer: [2]uint32{1000, 1 << 31}, FromServer: [2]uint32{-firstResponse[0], -firstResponse[1]},
	}
	w.wiring.State, w.wiring.Primary = conn.StateOpen, 1
	for _, server := range []string{"10.9.0.11:80", "10.9.0.12:80"} {
		w.wiring.Legs = append(w.wiring.Legs, conn.Leg{Addr: netip.MustParseAddrPort(server), Up: true})
	}
	w.follower = newFollower(Table{
		Find: func(source, _ netip.AddrPort) (datapath.Wiring, bool) {
			found := w.wiring
			found.Legs = slices.Clone(found.Legs)
			found.Legs[0].Source, found.Legs[1].Source = source, source
			return found, true
		},
		ServerOf: func(leg conn.Leg) string { return leg.Addr.String() },
	})
	return w
}

func (w *wire) segment(l int, isToServer bool, request, response int, flags uint8, data string) *segment {
	s := &segment{path: path{server: w.wiring.Legs[l].Addr}, isToServer: isToServer, flags: flags | flagACK, data: []byte(data)}
	s.seq, s.ack = w.firstResponse[l]+uint32(response), w.wiring.FirstRequest+w.wiring.ToServer[l]+uint32(request)
	if isToServer {
		s.seq, s.ack = s.ack, s.seq
	}
	return s
}

func (w *wire) toServer(l, request, response int, flags uint8, data string) {
	w.handle(w.segment(l, true, request, response, flags, data))
}

func (w *wire) fromServer(l, request, response int, flags uint8, data string) {
	w.handle(w.segment(l, false, request, response, flags, data))
}

// shakeHands sends both SYN-ACKs, before a PROXY header of some length.
func (w *wire) shakeHands(header int) {
	w.fromServer(0, -header, -1, flagSYN, "")
	w.fromServer(1, -header, -1, flagSYN, "")
}

// story returns the records as words, such as "open C:ask P:yes B:gap close".
func (w *wire) story() string {
	var words []string
	for _, r := range w.flush() {
		switch {
		case r.Late:
			words = append(words, "late")
		case r.Kind == Open, r.Kind == Close:
			words = append(words, string(r.Kind))
		case r.Kind == Data:
			words = append(words, fmt.Sprintf("%c:%s", "PBC"[r.Stream], r.Data))
		default:
			words = append(words, fmt.Sprintf("%c:%s", "PBC"[r.Stream], r.Kind))
		}
	}
	return strings.Join(words, " ")
}

func TestStories(t *testing.T) {
	ask := func(w *wire, request int, acks [2]int, data string) {
		w.toServer(1, request, acks[1], 0, data)
		w.toServer(0, request, acks[0], 0, data)
	}
	for _, tc := range []struct {
		name, want string
		play       func(w *wire)
	}{
		{"a PROXY header is no request", "open C:ask", func(w *wire) {
			w.shakeHands(6)
			ask(w, -6, [2]int{}, "PROXY ")
			ask(w, 0, [2]int{}, "ask")
		}},
		{"the table has ended a short connection", "open P:a P:fin B:b B:fin close", func(w *wire) {
			w.wiring.State = conn.StateClosed
			w.shakeHands(0)
			w.fromServer(1, 0, 0, flagFIN, "a")
			w.fromServer(0, 0, 0, flagFIN, "b")
			w.fromServer(0, 0, 0, flagFIN, "b")
		}},
		{"an acknowledgement shows a missed end", "open P:a P:gap", func(w *wire) {
			w.shakeHands(0)
			w.fromServer(1, 0, 0, 0, "a")
			w.toServer(1, 0, 2, 0, "")
		}},
		{"a hole remains at the close", "open B:fin P:gap close", func(w *wire) {
			w.shakeHands(0)
			w.fromServer(0, 0, 0, flagFIN, "")
			w.fromServer(1, 0, 1, 0, "b")
			w.toServer(1, 0, 0, flagRST, "")
		}},
		{"too much lies behind a hole", "open P:gap", func(w *wire) {
			w.shakeHands(0)
			w.fromServer(1, 0, 1, 0, strings.Repeat("x", maxHeldBytes+1))
		}},
		{"the kernel drops packets", "open B:gap P:gap close", func(w *wire) {
			w.shakeHands(0)
			w.missPackets()
		}},
		{"the client resets", "open C:reset close", func(w *wire) {
			w.shakeHands(0)
			w.toServer(1, 0, 0, flagRST, "")
			w.toServer(0, 0, 0, flagRST, "")
		}},
		{"the gateway drops the backup", "open B:gap P:a", func(w *wire) {
			w.shakeHands(0)
			w.toServer(0, 0, 0, flagRST, "")
			w.fromServer(1, 0, 0, 0, "a")
		}},
		{"a new connection has the same ports", "open B:gap P:gap close open", func(w *wire) {
			w.shakeHands(0)
			w.wiring.Generation++
			w.shakeHands(0)
		}},
		{"an old connection waits until the backup is level", "late C:two P:2 B:2", func(w *wire) {
			ask(w, 10, [2]int{17, 20}, "one")
			w.fromServer(1, 13, 20, 0, "1")
			w.fromServer(0, 13, 17, 0, "old1")
			ask(w, 13, [2]int{21, 21}, "two")
			w.fromServer(1, 16, 21, 0, "2")
			w.fromServer(0, 16, 21, 0, "2")
		}},
		{"an old connection has responses of other lengths", "late C:ask B:b", func(w *wire) {
			w.wiring.HasDiffered = true
			ask(w, 10, [2]int{17, 20}, "ask")
			w.fromServer(0, 13, 17, 0, "b")
		}},
		{"a server joins", "late C:ask", func(w *wire) {
			w.fromServer(0, 64<<20, -1, flagSYN, "")
			w.wiring.ToServer[0] += 64 << 20
			ask(w, 10, [2]int{20, 20}, "ask")
		}},
		{"an old connection only receives", "late P:3", func(w *wire) {
			w.fromServer(1, 0, 5, 0, "12")
			w.fromServer(0, 0, 5, 0, "12")
			ask(w, 0, [2]int{6, 6}, "")
			ask(w, 0, [2]int{7, 7}, "")
			w.fromServer(1, 0, 7, 0, "3")
		}},
	} {
		w := newWire(1<<32-2, [2]uint32{77, 1<<32 - 1})
		tc.play(w)
		if got := w.story(); got != tc.want {
			t.Errorf("%s: got %q, want %q", tc.name, got, tc.want)
		}
	}
}

func TestIdleConnectionsMakeRoom(t *testing.T) {
	w := newWire(0, [2]uint32{})
	connect := func(port int) {
		for l := range 2 {
			s := w.segment(l, false, 0, -1, flagSYN, "")
			s.source = netip.AddrPortFrom(netip.IPv6Loopback(), uint16(port))
			w.handle(s)
		}
	}
	for port := range 2 * maxConns {
		connect(port)
	}
	w.sweep()
	if got := w.story(); got != strings.TrimSpace(strings.Repeat("open ", maxConns)) {
		t.Fatalf("got %q", got)
	}
	w.sweep()
	connect(2 * maxConns)
	if got := w.story(); got != strings.Repeat("close ", maxConns)+"open" {
		t.Fatalf("after a pause: got %q", got)
	}
}

// TestRandomSchedules cuts three streams into overlapping segments, and shuffles them. The records must have each stream, or,
// if the capture has missed a segment, its beginning and a gap.
func TestRandomSchedules(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		number := rapid.OneOf(rapid.Uint32(), rapid.Uint32Min(1<<32-50))
		w := newWire(number.Draw(t, "request"), [2]uint32{number.Draw(t, "response"), number.Draw(t, "response")})
		w.shakeHands(rapid.IntRange(0, maxProxyHeader).Draw(t, "header"))
		var sent [3][]byte
		var segments []*segment
		for sender := range sent {
			sent[sender] = rapid.SliceOfN(rapid.Byte(), 1, 60).Draw(t, "stream")
			for at, all := 0, sent[sender]; at < len(all); {
				from, to := rapid.IntRange(0, at).Draw(t, "from"), rapid.IntRange(at+1, len(all)).Draw(t, "to")
				if data := string(all[from:to]); Stream(sender) == Client {
					segments = append(segments, w.segment(0, true, from, 0, 0, data), w.segment(1, true, from, 0, 0, data))
				} else {
					segments = append(segments, w.segment(1-sender, false, 0, from, 0, data))
				}
				at = to
			}
		}
		missed := rapid.IntRange(0, 2).Draw(t, "missed")
		for _, s := range rapid.Permutation(segments).Draw(t, "order")[missed:] {
			w.handle(s)
		}
		w.fromServer(0, len(sent[Client]), 0, 0, "")
		w.toServer(0, 0, len(sent[Backup]), 0, "")
		w.toServer(1, 0, len(sent[Primary]), 0, "")

		var got [3][]byte
		var hasGap [3]bool
		for _, r := range checkOrder(t, w.flush()) {
			got[r.Stream], hasGap[r.Stream] = append(got[r.Stream], r.Data...), hasGap[r.Stream] || r.Kind == Gap
		}
		for sender := range sent {
			isWhole := len(got[sender]) == len(sent[sender])
			if !bytes.HasPrefix(sent[sender], got[sender]) || isWhole == hasGap[sender] || missed == 0 && !isWhole {
				t.Fatalf("stream %d: sent %x, got %x; gap: %v", sender, sent[sender], got[sender], hasGap[sender])
			}
		}
	})
}

// checkOrder checks that each record lies between Open and Close, and not after the end of its stream. It returns records.
func checkOrder(t interface{ Fatalf(string, ...any) }, records []Record) []Record {
	hasEnded := map[uint64]*[3]bool{}
	for _, r := range records {
		ended := hasEnded[r.Conn]
		switch {
		case (ended == nil) != (r.Kind == Open):
			t.Fatalf("%+v is out of place in %+v", r, records)
		case r.Kind == Open:
			hasEnded[r.Conn] = new([3]bool)
		case r.Kind == Close:
			delete(hasEnded, r.Conn)
		case ended[r.Stream]:
			t.Fatalf("%+v follows the end of its stream in %+v", r, records)
		default:
			ended[r.Stream] = r.Kind != Data
		}
	}
	return records
}

// FuzzSegments plays any segments, each made from five bytes.
func FuzzSegments(f *testing.F) {
	f.Add([]byte{0, 0, 255, flagSYN, 0, 1, 0, 255, flagSYN, 0, 2, 0, 0, 0, 3, 1, 3, 2, flagFIN, 2, 1, 3, 0, 0, 2, 2, 3, 0, flagRST, 0})
	f.Fuzz(func(t *testing.T, script []byte) {
		w := newWire(1<<32-2, [2]uint32{77, 1<<32 - 1})
		for ; len(script) >= 5; script = script[5:] {
			l, isToServer, request, response := int(script[0]&1), script[0]&2 != 0, int(int8(script[1])), int(int8(script[2]))
			w.handle(w.segment(l, isToServer, request, response, script[3], strings.Repeat("x", int(script[4]))))
		}
		checkOrder(t, w.flush())
	})
}

func FuzzParse(f *testing.F) {
	tcp := "\x00\x50\x08\x00\x00\x00\x00\x01\x00\x00\x00\x02\x50\x10\x00\x00\x00\x00\x00\x00hi"
	ip4 := "\x45\x00\x00\x2a\x00\x00\x40\x00\x40\x06\x00\x00\x0a\x09\x00\x0b\x0a\x09\x00\x64"
	ip6 := "\x60\x00\x00\x00\x00\x16\x06\x40" + strings.Repeat("\x01", 32)
	for _, ip := range []string{ip4, ip6} {
		packet := []byte(ip + tcp + "padding")
		if s, ok := parse(packet, false); !ok || string(s.data) != "hi" || s.server.Port() != 80 {
			f.Errorf("%x is %+v", packet, s)
		}
		f.Add(packet)
	}
	f.Fuzz(func(t *testing.T, packet []byte) {
		if s, ok := parse(packet, true); ok && len(s.data) > len(packet)-ip4Header-tcpHeader {
			t.Errorf("got %+v", s)
		}
	})
}

func TestPanicEndsCapture(t *testing.T) {
	labtest.ContainPanics(t, 1)
	synAck := []byte{0: 0x45, 3: 40, 9: 6, 32: 5 << 4, 33: flagSYN | flagACK, 39: 0}
	defective := newFollower(Table{})
	if err := defective.handlePacket(synAck, false); !errors.Is(err, panics.ErrContained) {
		t.Errorf("got %v", err)
	}
}
