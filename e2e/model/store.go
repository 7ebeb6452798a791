//go:build cgo

package model

import (
	"bytes"
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"

	"sttcp/proxy/streams/compare"
	"sttcp/proxy/types/conn"
)

// storePressure describes what other connections and the daemon do to the gateways' stores.
type storePressure struct {
	window  uint32 // policy.gate_window while the store is not crowded; 0: that of the data plane
	crowded span
	room    uint32 // policy.store_room while it is crowded
	lostAt  int64  // time at which the first gateway's store loses the connection's bytes; 0: never
}

// newStorePressure draws the pressure of a schedule. The windows are mostly smaller than the data plane's, as are the responses.
func newStorePressure(seed uint64) storePressure {
	r := rand.New(rand.NewPCG(seed, 3))
	p := storePressure{window: oneOf[uint32](r, 0, 64<<10, 2*headLength)}
	if r.IntN(4) == 0 {
		p.crowded.from = upTo(r, 5000)
		p.crowded.to = p.crowded.from + upTo(r, 5000)
		p.room = oneOf[uint32](r, maxFlight, headLength, 0)
	}
	if r.IntN(16) == 0 {
		p.lostAt = 1 + upTo(r, 5000)
	}
	return p
}

// share sets the policy, like share_store in proxy/dataplane/bpf/tc/store.h.
func (p *storePressure) share(to *policy, now int64) {
	to.gate_window, to.store_room = u32(cmp.Or(p.window, compare.GateWindow)), maxFlight
	if p.crowded.has(now) {
		to.gate_window, to.store_room, to.store_is_crowded = headLength/2, u32(p.room), 1
	}
}

// store has a connection's pages in the store (proxy/dataplane/bpf/tc/store.h). Unlike the data plane's store, it knows which bytes were
// written, and so detects a core that relies on other bytes.
type store struct {
	legs    [2]storedLeg
	context []byte // the last step's effects.context
	isLost  bool   // see policy.store_is_lost
	err     error  // the first read of bytes that are not stored
}

type storedLeg struct {
	first     uint32 // the position of data[0]: its number without the leg's shift
	data      []byte
	isWritten []bool
}

func (st *store) dropAll() { st.legs, st.isLost = [2]storedLeg{}, true }

// read returns leg l's bytes in a range of numbers.
func (st *store) read(c *coreConn, l int, r seqRange) []byte {
	leg := &st.legs[l]
	from, length := int(uint32(r.from-c.proof.shift[l])-leg.first), int(r.to-r.from)
	if length == 0 {
		return nil
	}
	if from+length <= len(leg.data) && !slices.Contains(leg.isWritten[from:from+length], false) {
		return leg.data[from : from+length]
	}
	if st.err == nil {
		st.err = fmt.Errorf("store: it lacks bytes of s%d between %d and %d", l, r.from-c.sent.iss, r.to-c.sent.iss)
	}
	return make([]byte, length)
}

// examine sets the results of a step's rx_plan, like examine_rx_plan in proxy/dataplane/bpf/tc/digest.h.
func (st *store) examine(c *coreConn, s *step, payload []byte) {
	in, own := &s.rx_plan, int(s.from)
	var sums [2]uint64
	sums[own] = sumOfPayload(s, payload, &c.proof.stream[own], in.fresh)
	for l := range sums {
		for _, part := range seenParts(&c.proof.stream[l], in.stored) {
			sums[l] += key.Sum(uint32(part.from), st.read(c, l, part))
		}
	}
	in.balance = u64(sums[0] - sums[1])
	if m := in.match; m.from != m.to {
		within := func(n u32) u32 { return m.from + u32(min(max(int32(n-m.from), 0), int32(m.to-m.from))) }
		first, end := within(s.in.seq), within(in.end)
		sent := slices.Clone(st.read(c, own, seqRange{from: m.from, to: first}))
		if first != end {
			sent = append(sent, payload[first-s.in.seq:end-s.in.seq]...)
		}
		sent = append(sent, st.read(c, own, seqRange{from: end, to: m.to})...)
		in.is_equal = flag(bytes.Equal(sent, st.read(c, 1-own, m)))
	}
}

// sumOfPayload is like digest_fresh in proxy/dataplane/bpf/tc/digest.h.
func sumOfPayload(s *step, payload []byte, known *coreStream, fresh seqRange) uint64 {
	if fresh.from == fresh.to {
		return 0
	}
	data := slices.Clone(payload[fresh.from-s.in.seq : fresh.to-s.in.seq])
	for _, part := range seenParts(known, fresh) {
		clear(data[part.from-fresh.from : part.to-fresh.from]) // zeros add nothing to a digest
	}
	return key.Sum(uint32(fresh.from), data)
}

// update frees and stores bytes after a step, like update_store in proxy/dataplane/bpf/tc/store.h.
func (st *store) update(c *coreConn, s *step, payload []byte) {
	st.isLost = false
	st.context = slices.Clone(st.read(c, int(^s.from&1), s.effects.context))
	for l := range st.legs {
		leg, kept := &st.legs[l], storedRange(c, l)
		first, length := uint32(kept.from-c.proof.shift[l]), int(kept.to-kept.from)
		freed := min(int(first-leg.first), len(leg.data))
		if hasRestarted := freed+length < len(leg.data); hasRestarted {
			freed = len(leg.data)
		}
		leg.first, leg.data, leg.isWritten = first, resized(leg.data[freed:], length), resized(leg.isWritten[freed:], length)
	}
	if r := s.effects.store; r.from != r.to {
		leg := &st.legs[s.from]
		at := int(uint32(r.from-c.proof.shift[s.from]) - leg.first)
		for i, b := range payload[r.from-s.in.seq : r.to-s.in.seq] {
			leg.data[at+i], leg.isWritten[at+i] = b, true
		}
	}
}

// checkRoom checks that a step has stored no unproven bytes beyond the room that the store has. It also records whether
// the store has failed the connection.
func (p *plane) checkRoom(got *packet, was *coreConn) {
	s, c := &p.step, &p.conn
	end := s.in.seq + u32(got.length)
	wasRefused := s.policy.store_room < maxFlight && s.rx_plan.placement != 0 && s.rx_plan.end != end
	wasLost := s.policy.store_is_lost != 0 && was.proof.epoch != c.proof.epoch
	p.world.facts.storeFailed = p.world.facts.storeFailed || wasRefused || wasLost
	limit := conn.Later(uint32(was.sent.end+s.policy.store_room), uint32(c.proof.stream[^s.from&1].contiguous_end))
	if r := s.effects.store; r.from != r.to && conn.Before(conn.Later(limit, uint32(c.proof.digested_to)), uint32(r.to)) {
		p.world.violated("store: it gets %d bytes, and has room for %d", r.to-r.from, s.policy.store_room)
	}
}

// resized cuts a slice to a length, or extends it by zeros.
func resized[T any](values []T, length int) []T {
	return append(values[:min(length, len(values))], make([]T, max(0, length-len(values)))...)
}

// Stored implements compare.Store, like the method of datapath.PayloadStore.
func (p *plane) Stored(v *conn.CompareEvent, leg int, from, to uint32) []byte {
	kept := storedRange(&p.conn, leg)
	if p.store.isLost || uint8(p.conn.proof.epoch) != v.Epoch || kept.from == kept.to || conn.Before(from, uint32(kept.from)) {
		return nil
	}
	return slices.Clone(p.store.read(&p.conn, leg, seqRange{from: u32(from), to: u32(to)}))
}
