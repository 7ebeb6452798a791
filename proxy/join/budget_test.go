package join

import (
	"net/netip"
	"strings"
	"testing"

	"sttcp/configs"
	"sttcp/proxy/catalog"
	"sttcp/proxy/conn"
	"sttcp/proxy/protocol/session"
)

// clientsPlane is a data plane in which the generation of a connection is the last byte of its client's address.
type clientsPlane struct{ Plane }

func (clientsPlane) Progress(id conn.ID) (conn.Progress, bool) {
	return conn.Progress{Client: netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(id.Generation)}), 1)}, true
}

// One client fills the budget with many small requests. Another client's larger request comes later, and keeps its protection (H11).
func TestLargestClientLosesProtectionFirst(t *testing.T) {
	const greedy, modest = 1, 2
	config := &configs.Service{
		Legs: 1, Session: configs.Session{Replay: configs.ReplayNothing, Framing: configs.FramingHTTP, OnFailure: configs.FailureMove, Limit: 1 << 20},
	}
	budget := &Budget{Limit: 100_000}
	j := New(Config{Plane: clientsPlane{}, Budget: budget, Services: []*catalog.Service{{Config: config, Session: session.NewRules(config)}}})
	request := func(id conn.ID, size int) {
		j.Tap(&conn.Tap{ID: id, Kind: conn.TapRequest, Segment: conn.Segment{Data: []byte("GET / HTTP/1.1\r\nA: " + strings.Repeat("a", size))}})
	}
	late := conn.ID{Slot: 1000, Generation: modest}
	for slot := range uint32(400) {
		if slot == 200 {
			request(late, 20_000)
		}
		request(conn.ID{Slot: slot, Generation: greedy}, 1000)
	}
	if obstacle := j.find(late).session.Obstacle(); obstacle != "" || budget.Used() > budget.Limit {
		t.Errorf("the modest client's obstacle is %q, and %d bytes are in use", obstacle, budget.Used())
	}
}
