package join

import (
	"bytes"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// clientsPlane is a data plane in which the generation of a connection is the last byte of its client's address.
type clientsPlane struct{ DataPlane }

func (clientsPlane) Progress(id conn.ID) (conn.StreamState, bool) {
	return conn.StreamState{Client: netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(id.Generation)}), 1)}, true
}

// One client fills the budget with many small requests. Another client's larger request comes later, and keeps its protection (H11).
func TestLargestClientLosesProtectionFirst(t *testing.T) {
	const greedy, modest = 1, 2
	config := &configs.Service{
		Legs: 1, Session: configs.Session{Replay: configs.ReplayNothing, Framing: configs.FramingHTTP, OnFailure: configs.FailureMove, Limit: 1 << 20},
	}
	budget := &MemoryBudget{Limit: 100_000}
	j := New(Config{Plane: clientsPlane{}, Budget: budget, Services: []*catalog.Service{{Config: config, Session: session.NewConfig(config)}}})
	request := func(id conn.ID, size int) {
		j.Tap(&conn.Tap{ID: id, Kind: conn.TapRequest, Data: []byte("GET / HTTP/1.1\r\nA: " + strings.Repeat("a", size))})
	}
	late := conn.ID{Slot: 1000, Generation: modest}
	for slot := range uint32(400) {
		if slot == 200 {
			request(late, 20_000)
		}
		request(conn.ID{Slot: slot, Generation: greedy}, 1000)
	}
	if obstacle := j.table.find(late).conn.Session.Obstacle(); obstacle != "" || budget.Used() > budget.Limit {
		t.Errorf("the modest client's obstacle is %q, and %d bytes are in use", obstacle, budget.Used())
	}
}

// A response whose chunks exceed the budget loses only their sizes. The status says so, and the next response is protected again.
func TestChunksBeyondBudget(t *testing.T) {
	const request, head = "GET / HTTP/1.1\r\n\r\n", "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
	j := newHTTPJoiner(&keyedPlane{})
	j.config.Budget.Limit = 50_000
	var ends [2]uint32
	send := func(d session.Direction, kind conn.TapKind, data string) {
		j.Tap(&conn.Tap{Kind: kind, Seq: ends[d], Data: []byte(data), Acked: ends, Digest: conn.Digest{At: ends[session.Responses]}})
		ends[d] += uint32(len(data))
	}
	sendChunks := func(thousands int) (risks string) {
		for range thousands {
			send(session.Responses, conn.TapResponse, strings.Repeat("1\r\na\r\n", 1000))
		}
		counters, _ := j.Counters(0)
		return fmt.Sprint(slices.Collect(maps.Keys(counters.ConnsByStage)))
	}
	for range 2 {
		send(session.Requests, conn.TapRequest, request)
		send(session.Responses, conn.TapResponse, head)
		if risks := sendChunks(20); risks != "[]" || j.config.Budget.Used() < 20_000 {
			t.Fatalf("within the budget, %d bytes are in use, and the risks are %s", j.config.Budget.Used(), risks)
		}
		if risks := sendChunks(40); !strings.Contains(risks, "the sizes of its response's chunks") || j.config.Budget.Used() > 5000 {
			t.Fatalf("beyond the budget, %d bytes are in use, and the risks are %s", j.config.Budget.Used(), risks)
		}
		send(session.Responses, conn.TapResponse, "0\r\n\r\n")
	}
}

func TestFloodOfShortLinesCostsOnlyItsSessions(t *testing.T) {
	const request = "GET / HTTP/1.1\r\nHost: a\r\n\r\n"
	for name, flood := range map[string]struct{ first, repeated string }{
		"empty lines": {"", "\r\n"},
		"headers":     {"GET / HTTP/1.1\r\n", "a:\r\n"},
		"chunks":      {"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n", "1\r\na\r\n"},
	} {
		j := newHTTPJoiner(&recordingPlane{})
		now := time.Second
		send := func(slot uint32, data []byte) *trackedConn {
			tap := conn.Tap{Slot: slot, Kind: conn.TapRequest, Time: now, Data: data}
			if c := j.table.find(tap.ID); c != nil {
				tap.Seq = c.conn.Streams[session.Requests].Next
			}
			j.Tap(&tap)
			return j.table.find(tap.ID)
		}
		// sendFlood sends 4 MB in segments of 16 kB.
		sendFlood := func(slot uint32, pause time.Duration) *trackedConn {
			c := send(slot, []byte(flood.first))
			for range 250 {
				now += pause
				send(slot, bytes.Repeat([]byte(flood.repeated), 16_000/len(flood.repeated)))
			}
			return c
		}
		if got := sendFlood(1, 10*time.Millisecond).conn.Session.Obstacle(); got != "" {
			t.Errorf("%s at a modest rate: %s", name, got)
		}
		now += parsingPeriod
		if c := sendFlood(2, 0); c.conn.Session.Obstacle() != tooCostly {
			t.Errorf("%s: the daemon has parsed %d parts of a flood", name, c.conn.Session.Parts())
		}
		if c := sendFlood(3, 0); c.conn.Session.Parts() > maxParts/10 {
			t.Errorf("%s: the daemon has parsed %d parts of the client's next connection", name, c.conn.Session.Parts())
		}
		if got := send(4, []byte(request)).conn.Session.Obstacle(); got != "" {
			t.Errorf("%s: an ordinary connection from the same address: %s", name, got)
		}
	}
}
