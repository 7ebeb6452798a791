package datapath

import (
	"math/rand/v2"
	"net"
	"net/netip"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

// A successor has the bytes that a server has sent beyond a paused client's window, although that server does not repeat them.
func TestSuccessorGetsHeldBytes(t *testing.T) {
	t.Parallel()
	handOverSlowly := func(p *pair, t *testing.T, to int) {
		p.planes[to].Roles.Pause(conn.ServiceShardIn(0, 0), BootTime()+uint64(3*maintainEvery)) // as until the route has moved
		p.handOver(t, to)
	}
	moves := map[string]func(*pair, *testing.T, int){"takeover": (*pair).move, "handover": (*pair).handOver, "slow handover": handOverSlowly}
	for name, move := range moves {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newPair(t, 1024, func(s *Service) { s.Stateful = true })
			for _, d := range p.planes {
				labtest.Must(t, d.Services.SetActive(0, 0))
				maintain(t, d)
			}
			p.startServers(t, sendZerosInPieces)
			for range 128 { // in about one connection of eight, a server has sent beyond the window
				c := p.client.dial(t, service4)
				labtest.Must(t, c.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second}))
			}
			successor := p.planes[1]
			slot, leg := awaitHeld(t, successor.Replication.held)
			for _, h := range p.server {
				_, err := h.DropLeaving("ip length > 52")
				labtest.Must(t, err)
			}
			move(p, t, 1)
			labtest.WaitFor(t, func() bool {
				e := successor.table.entries[slot].read()
				hasBytes := conn.Before(e.Conn.Sent.End, e.Conn.Proof.Stream[leg].ContiguousEnd)
				return successor.table.isCurrent(&e) && e.holdsPages() && hasBytes
			})
		})
	}
}

// One client cannot take the room of another client's held bytes.
func TestHeldBytesAreShared(t *testing.T) {
	h := replicatedGateData{byConn: map[uint32]replicatedGateSegments{}, sizeOf: map[clientnet.ID]int{}}
	greedy, bystander := clientnet.Of(netip.MustParseAddr("192.0.2.1")), clientnet.Of(netip.MustParseAddr("192.0.2.2"))
	data := make([]byte, 4096)
	const last = maxHeld / 4096
	for slot := range uint32(last) {
		h.add(1, greedy, &replica.HeldBytes{Slot: slot, Data: data})
	}
	h.add(1, bystander, &replica.HeldBytes{Slot: last, Data: data})
	if len(h.byConn[last].pieces) != 1 {
		t.Errorf("the bystander has no room beside %d bytes", h.size)
	}
	for slot := range h.byConn {
		h.drop(slot)
	}
	if h.size != 0 || len(h.sizeOf) != 0 {
		t.Errorf("without a connection, %d bytes are counted: %v", h.size, h.sizeOf)
	}
}

// sendZerosInPieces sends zeros for ever, in segments that differ from those of the other server.
func sendZerosInPieces(c net.Conn) {
	piece := make([]byte, 500+rand.IntN(5000))
	for {
		if _, err := c.Write(piece); err != nil {
			return
		}
	}
}

// awaitHeld waits until a standby has held bytes, and returns their slot and leg.
func awaitHeld(t *testing.T, h *replicatedGateData) (slot, leg uint32) {
	t.Helper()
	labtest.WaitFor(t, func() bool {
		h.mu.Lock()
		defer h.mu.Unlock()
		for _, held := range h.byConn {
			slot, leg = held.pieces[0].Slot, held.pieces[0].Leg
			return true
		}
		return false
	})
	return slot, leg
}
