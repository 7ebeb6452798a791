package datapath

import (
	"errors"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"github.com/cilium/ebpf"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

// tableOf returns a Datapath without a kernel. It serves n open connections with random sequence numbers.
func tableOf(random *rand.Rand, n int) *Datapath {
	sizes := sizesFor(uint32(n))
	entries := make([]tableEntry, n)
	t := &connTable{
		entries: entries, usable: n, globals: &planeGlobals{},
		bitmaps: slotBitmaps{make([]planeSlotBits, sizes[planeMapBitmaps]), make([]planeSummary, sizes[planeMapSummaries])},
		flows:   flowTable{buckets: make([]planeFlowBucket, sizes[planeMapFlows]), entries: entries},
	}
	for slot := range entries {
		e := &entries[slot]
		e.Generation, e.LastSeq, e.LastTs = 1, random.Uint32(), random.Uint32()
		e.Conn.Phase, e.Conn.Client.Iss, e.Conn.Sent.Iss, e.Conn.TsShift = conn.PhaseServing, random.Uint32(), random.Uint32(), random.Uint32()
		e.Conn.Client.Acked, e.Conn.Client.Mss = e.Conn.Sent.Iss+1, 1460
		e.Conn.Gate.Status, e.Conn.Proof.IsProtected = conn.GateClosed, 1
		for end := range e.End {
			to := &e.End[end].To
			to.Src.Word, to.Sport = conn.WordsOf(vip4), conn.BigEndian(port)
			to.Dst.Word, to.Dport = conn.WordsOf(netip.AddrFrom4([4]byte{10, 80, 0, byte(end)})), conn.BigEndian(uint16(slot))
		}
		for l := range e.Conn.Leg {
			leg := &e.Conn.Leg[l]
			leg.State, leg.Mss, leg.Window, leg.Wscale = conn.LegEstablished, 1460, 65160, 7
			leg.FromServer.Before, leg.FromServer.After, leg.TsOffset = random.Uint32(), random.Uint32(), random.Uint32()
		}
	}
	for i := range t.flows.key {
		t.flows.key[i] = random.Uint64()
	}
	d := &Datapath{cfg: Config{Connections: n}}
	ports := &portAllocator{ // it can make no other port range
		spec: &ebpf.MapSpec{}, perPortRange: portRangePorts, portRanges: map[netip.Addr]*portRange{vip4: {planePortRange: &planePortRange{}}},
	}
	d.assemble(t, ports, ownLayout())
	d.Services.byID = map[uint16]Service{0: {Destinations: []netip.Addr{vip4}, Ports: []configs.PortRange{{First: port, Last: port}}}}
	d.Services.idsAt = map[netip.Addr][]uint16{vip4: {0}}
	return d
}

// BenchmarkSnapshot encodes and applies a snapshot of 20,000 connections. The standby has them already.
func BenchmarkSnapshot(b *testing.B) {
	random := labtest.Rand(b)
	active, standby := tableOf(random, 20_000), tableOf(random, 20_000)
	copy(standby.table.entries, active.table.entries)
	standby.table.globals.Standby[0] = 1
	var batches [][]byte
	b.Run("encode", func(b *testing.B) {
		size := 0
		for b.Loop() {
			batches, size = nil, 0
			for batch := range active.Replication.Snapshot {
				batches, size = append(batches, batch), size+len(batch)
			}
		}
		b.ReportMetric(float64(size)/float64(len(active.table.entries)), "bytes/connection")
	})
	b.Run("apply", func(b *testing.B) {
		for b.Loop() {
			if err := receive(slices.Values(batches), standby.Replication.Apply); err != nil {
				b.Fatal(err)
			}
		}
	})
}

// A snapshot that has waited for its stream leaves out the connections that another gateway has taken over meanwhile.
func TestSnapshotStopsAtTakeover(t *testing.T) {
	d, batches := tableOf(labtest.Rand(t), 2000), 0
	for range d.Replication.Snapshot {
		batches++
		d.table.globals.Standby[0] = 1
	}
	if batches != 1 {
		t.Errorf("%d batches, want only the one from before the takeover", batches)
	}
}

// A smaller table keeps the connections that fit, and reports the others.
func TestSnapshotForSmallerTable(t *testing.T) {
	random := labtest.Rand(t)
	active, standby := tableOf(random, 20), tableOf(random, 10)
	standby.table.globals.Standby[0] = 1
	if err := receive(active.Replication.Snapshot, standby.Replication.Apply); !errors.Is(err, replica.ErrNoRoom) {
		t.Errorf("got %v, want %v", err, replica.ErrNoRoom)
	}
	if standby.table.entries[9].Conn.Client.Iss != active.table.entries[9].Conn.Client.Iss {
		t.Error("the standby lacks the connection in its last slot")
	}
}

// A handover of very many connections carries only the busy ones.
func TestHandoverIsBounded(t *testing.T) {
	d := tableOf(labtest.Rand(t), maxExact+2)
	busy := func(slot uint32) {
		d.table.entries[slot].Conn.Waits = 1
		d.table.bitmaps.touch(slot)
	}
	busy(7)
	if got := slices.Collect(d.Replication.handedOver([]conn.ServiceShard{0}).all()); !slices.Equal(got, []uint32{7}) {
		t.Errorf("%d connections, want only the busy one", len(got))
	}
	busy(8)
	if got := slices.Collect(d.Replication.handedOver([]conn.ServiceShard{0}).all()); len(got) != len(d.table.entries) {
		t.Errorf("%d connections, want all", len(got))
	}
}

// Each flow of a full table finds a cell, also after the slots have been used several times.
func TestFlowsOfFullTable(t *testing.T) {
	d := tableOf(labtest.Rand(t), 20_000)
	for round := range 5 {
		for slot := range uint32(len(d.table.entries)) {
			e := &d.table.entries[slot]
			d.table.flows.remove(slot, e)
			e.Source = uint8(SourceClient)
			for end := range e.End {
				e.End[end].To.Dport = conn.BigEndian(uint16(slot + 1))
				e.End[end].To.Src.Word[0] = uint32(round)
			}
			d.table.flows.add(slot, e)
		}
	}
	for slot := range uint32(len(d.table.entries)) {
		for end, each := range d.table.entries[slot].End {
			if got := d.table.flows.find(each.To.Reverse()); got != flowOf(slot, end) {
				t.Fatalf("end %d of slot %d has flow %#x, with key %v", end, slot, got, d.table.flows.key)
			}
		}
	}
}
