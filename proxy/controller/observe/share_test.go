package observe

import (
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"sttcp/proxy/streams/compare"
	"sttcp/proxy/types/conn"
)

// firstOfFlood is the first slot of the connections that come from one IPv6 /64.
const firstOfFlood = 100

type floodedKernel struct{ fakeKernel }

func (*floodedKernel) Lookup(id conn.ID) (conn.Conn, bool) {
	client := netip.MustParseAddr("10.0.0.1")
	if id.Slot >= firstOfFlood {
		client = netip.AddrFrom16([16]byte{0: 0x20, 14: byte(id.Slot >> 8), 15: byte(id.Slot)})
	}
	return conn.Conn{Client: netip.AddrPortFrom(client, 1000)}, true
}

func TestFloodOfCopiesDisplacesItself(t *testing.T) {
	o := observeResponses(t, &floodedKernel{}, "")
	data := make([]byte, compare.GateWindow)
	respond := func(slot uint32) {
		o.OnCompare(&conn.CompareEvent{Slot: slot, Data: data, ContiguousEnd: [2]uint32{compare.GateWindow}, Proving: true, GateClosed: true})
	}
	const earlier, later = 1, 2
	respond(earlier)
	for i := range uint32(copyMemory / compare.GateWindow) {
		respond(firstOfFlood + i)
	}
	respond(later)
	if a, b := o.proofs[earlier].Size(), o.proofs[later].Size(); min(a, b) < len(data) {
		t.Errorf("the other client's connections keep %d and %d of %d bytes", a, b, len(data))
	}
}

func TestCostlyComparisonsDelayOnlyTheirOrigin(t *testing.T) {
	o := observeResponses(t, &floodedKernel{}, "")
	for i := range uint32(1000) {
		o.OnCompare(&conn.CompareEvent{Slot: firstOfFlood + i})
	}
	o.OnCompare(&conn.CompareEvent{Slot: 1})
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		var decided []*connProof
		postponed := o.decideFairly(o.due, func(p *connProof) {
			decided = append(decided, p)
			time.Sleep(extraTime)
		})
		if !slices.Contains(decided, o.proofs[1]) || time.Since(began) > 2*flushTime || len(decided)+len(postponed) != len(o.due) {
			t.Errorf("after %v, %d proofs are decided and %d postponed", time.Since(began), len(decided), len(postponed))
		}
	})
}
