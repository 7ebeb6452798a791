package datapath

import (
	"sync/atomic"

	"github.com/cilium/ebpf"

	"sttcp/proxy/dataplane/datapath/bpfmap"
	"sttcp/proxy/types/conn"
)

// This file is the daemon's side of flows.h, which explains the structure.

const (
	bucketCells = len(planeFlowBucket{}.Cell)
	flowEndBits = int(planeConstantC_FLOW_END_BITS)
	flowBits    = int(planeConstantC_FLOW_BITS)
)

// flowKey is the secret key of the tuples' hash.
type flowKey [planeConstantC_FLOW_KEY_WORDS]uint64

// flowTableValue names an end of the connection in a slot.
type flowTableValue uint32

const noFlow flowTableValue = 0

func flowOf(slot uint32, end int) flowTableValue {
	return flowTableValue(slot<<flowEndBits | uint32(end+1))
}
func (f flowTableValue) slot() uint32 { return uint32(f) >> flowEndBits }
func (f flowTableValue) end() int     { return int(f%(1<<flowEndBits)) - 1 }

// cell returns the content of a cell with this flow, for a tuple with this hash.
func (f flowTableValue) cell(hash uint64) uint32 {
	if f == noFlow {
		return 0
	}
	return uint32(hash)<<flowBits | uint32(f)
}

// flowBucketsFor returns the number of buckets for a table: twice the room that all ends of all connections need.
func flowBucketsFor(slots uint32) uint32 {
	return 2*uint32(len(tableEntry{}.End))*slots/uint32(bucketCells) + 1
}

// flowTable maps a packet's addresses and ports to its connection. The data plane uses the same memory concurrently.
type flowTable struct {
	buckets []planeFlowBucket
	key     flowKey
	entries []tableEntry
}

// hash mirrors hash_tuple in flows.h.
func (t *flowTable) hash(tuple *conn.RawTuple) uint64 {
	sum := t.key[8] * (uint64(tuple.Sport) | uint64(tuple.Dport)<<16)
	for i := range tuple.Src.Word {
		sum += t.key[i]*uint64(tuple.Src.Word[i]) + t.key[4+i]*uint64(tuple.Dst.Word[i])
	}
	sum = (sum ^ sum>>33) * 0xff51afd7ed558ccd
	sum = (sum ^ sum>>33) * 0xc4ceb9fe1a85ec53
	return sum ^ sum>>33
}

// cell returns one of the 2*bucketCells cells for a hash, in the order of a search.
func (t *flowTable) cell(hash uint64, i int) *uint32 {
	half := [2]uint32{uint32(hash >> 32), uint32(hash)}[i%2]
	return &t.buckets[uint64(half)*uint64(len(t.buckets))>>32].Cell[i/2]
}

// find returns the flow of packets with a tuple, or noFlow.
func (t *flowTable) find(tuple conn.RawTuple) flowTableValue {
	hash := t.hash(&tuple)
	for i := range 2 * bucketCells {
		cell := atomic.LoadUint32(t.cell(hash, i))
		f := flowTableValue(cell % (1 << flowBits))
		hasTag := f != noFlow && cell == f.cell(hash)
		if hasTag && t.entries[f.slot()].End[f.end()].To.Reverse() == tuple {
			return f
		}
	}
	return noFlow
}

// swap replaces a flow in the buckets of a tuple. Either flow may be noFlow. It returns false if `from` is not there.
func (t *flowTable) swap(tuple conn.RawTuple, from, to flowTableValue) bool {
	hash := t.hash(&tuple)
	for i := range 2 * bucketCells {
		cell := t.cell(hash, i)
		if atomic.LoadUint32(cell) == from.cell(hash) && atomic.CompareAndSwapUint32(cell, from.cell(hash), to.cell(hash)) {
			return true
		}
	}
	return false
}

// add adds the flows of the connection in a slot. They replace those of other connections with the same tuples.
func (t *flowTable) add(slot uint32, e *tableEntry) {
	for end := range e.End {
		if tuple := e.End[end].To.Reverse(); e.hasFlow(end) && !t.swap(tuple, t.find(tuple), flowOf(slot, end)) {
			t.swap(tuple, noFlow, flowOf(slot, end))
		}
	}
}

// remove removes the flows of a connection that is or was in a slot.
func (t *flowTable) remove(slot uint32, e *tableEntry) {
	for end := range e.End {
		if e.Generation > 0 && e.hasFlow(end) {
			t.swap(e.End[end].To.Reverse(), flowOf(slot, end), noFlow)
		}
	}
}

// fillFlows adds the flows of all entries to a new map. It adds live connections last, so that they replace closed
// connections with the same tuple.
func fillFlows(flows, entries *ebpf.Map, key flowKey) error {
	return bpfmap.WithValues(entries, func(entries []tableEntry) error {
		return bpfmap.WithValues(flows, func(buckets []planeFlowBucket) error {
			t := flowTable{buckets, key, entries}
			for _, wantsLive := range []bool{false, true} {
				for slot := range entries {
					if e := &entries[slot]; e.Generation > 0 && e.IsLive() == wantsLive {
						t.add(uint32(slot), e)
					}
				}
			}
			return nil
		})
	})
}
