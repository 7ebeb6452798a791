package datapath

import (
	"fmt"
	"slices"
	"time"

	"sttcp/proxy/conn"
	"sttcp/takeover/replica"
)

// Version 0.1 has no field gate.status, so its connections arrive with an open gate. That is right for its records, which prove
// nothing. But an upgrade and a handover also bring the digests, and these show whether the gate can close at once. Otherwise an
// idle connection would lose its backup at the next takeover.
//
// Version 0.1 has no store either. Its digests of both legs become the balance, and the digest of the client's stream.

// continuedVersions has each connVersion whose connections this build continues without a recovery. Version 0.1 has 2,
// and later builds without phases have 3.
var continuedVersions = []int{2, 3, connVersion}

// The fields by whose absence an entry or a record shows that it needs deriveGate and deriveProof.
const gateStatus, proofBalance = "conn.gate.status", "conn.proof.balance"

// formerFields returns the value of a field, by its name, in an entry or a record of another build.
type formerFields func(name string) (value uint64, exists bool)

func (f formerFields) has(name string) bool {
	_, exists := f(name)
	return exists
}

// value returns 0 for a field that does not exist.
func (f formerFields) value(name string) uint64 {
	value, _ := f(name)
	return value
}

// complete sets the fields that a former version lacks, in a connection that has the exact state of that version.
func (e *planeEntry) complete(former formerFields) {
	if !former.has(gateStatus) {
		e.deriveGate(slices.ContainsFunc(formerDoubts, func(name string) bool { return former.value(name) != 0 }))
	}
	if !former.has(proofBalance) && e.Conn.Phase.IsOpen() {
		e.deriveProof(former)
	}
}

// formerDoubts are the flags by which version 0.1 notes that the client may have bytes before proof.same that were not compared.
var formerDoubts = []string{"conn.proof.tainted", "conn.proof.restarted", "conn.proof.has_flight"}

// deriveGate sets the gate of a connection that has the exact state of version 0.1. hasDoubt is true if that state has one of
// formerDoubts.
func (e *planeEntry) deriveGate(hasDoubt bool) {
	c := &e.Conn
	hasTwoLegs := e.HasLeg(0) && e.HasLeg(1)
	switch {
	case !c.Phase.IsOpen() || !hasTwoLegs && c.Phase != conn.PhaseSplicing:
	case c.Proof.State >= conn.ProofDiffers: // the gate stays open until the next boundary
	case hasDoubt:
		c.Proof.State = conn.ProofDiverged
		c.Proof.Uncompared = 1
	case c.Takeover == conn.TakeoverEstimated: // the data plane gives the backup up at the client's first segment
	case !conn.Before(c.Proof.Same, c.Sent.End):
		c.Gate.Status = conn.GateClosed
		c.Proof.IsProtected = conn.Flag(c.Proof.HasFloor == 0)
	}
}

// deriveProof sets the proof and the digest of a connection that has the exact state of version 0.1.
func (e *planeEntry) deriveProof(former formerFields) {
	c := &e.Conn
	proof := &c.Proof
	ofStream := func(l int, name string) uint64 { return former.value(fmt.Sprintf("conn.proof.stream[%d].%s", l, name)) }
	reference := int(c.Primary^conn.Flag(c.Phase == conn.PhaseSplicing)) & 1

	c.Passed.Stream = proof.Stream[reference]
	c.Passed.Sum = ofStream(reference, "sum") + former.value("conn.proof.client_offset")
	if ahead := c.Passed.Stream.Ahead; ahead.From != ahead.To {
		c.Passed.AheadSum = ofStream(reference, "ahead.sum")
	}

	// Bytes that the client has are only left as digests. The servers repeat all others.
	keepsDigests := conn.Before(proof.Same, c.Sent.End)
	var sums [2]uint64
	proof.Mark = proof.Same
	for l := range proof.Stream {
		stream := &proof.Stream[l]
		if !keepsDigests {
			stream.Cursor = proof.Same
			stream.Ahead.To = stream.Ahead.From
		}
		proof.Kept[l] = stream.Cursor
		if keepsDigests {
			sums[l] = ofStream(l, "sum") - ofStream(l, "same_sum")
		}
		if stream.Ahead.From != stream.Ahead.To {
			proof.Kept[l] = stream.Ahead.To
			sums[l] += ofStream(l, "ahead.sum")
		}
		proof.Mark = conn.Later(proof.Mark, proof.Kept[l])
	}
	proof.Balance = sums[0] - sums[1]
	proof.Sample = proof.Mark
	proof.SampleAt = proof.SameAt
}

// completerOfEntries returns the function that completes the conversion of an entry with a former shape.
func completerOfEntries(former *shape) func(to, from []byte) {
	byName := map[string]field{}
	for _, f := range appendFields(nil, field{}, former) {
		byName[f.name] = f
	}
	_, hasState := byName[stateField]
	return func(to, from []byte) {
		e, _ := cut[planeEntry](to)
		fields := func(name string) (uint64, bool) {
			f, exists := byName[name]
			return readInteger(from[f.offset:][:f.size]), exists
		}
		if hasState {
			e.derivePhase(fields)
		}
		if e.Tenure != otherTenure { // otherwise it is only a record
			e.complete(fields)
		}
	}
}

// fieldsOfRecords returns the function that gives access to the fields of a record with a layout.
func fieldsOfRecords(layout *replica.Layout) func(*replica.Record) formerFields {
	indexes := map[string]int{}
	for i, f := range layout.GetFields() {
		indexes[f.Name] = i
	}
	return func(record *replica.Record) formerFields {
		return func(name string) (uint64, bool) {
			if i, exists := indexes[name]; exists {
				return record.Values[i], true
			}
			return 0, false
		}
	}
}

// warnEvery is well below the ten minutes for which version 0.1 remembers a difference.
const warnEvery = time.Minute

// warnFormerVersion adds to a batch that each service's responses have just differed. A standby of version 0.1 does not see the
// gate in a record, and would trust the backup behind an open gate. After a difference it trusts no stateless backup.
func (r *Replication) warnFormerVersion(b *batch) {
	r.d.services.mu.Lock()
	defer r.d.services.mu.Unlock()
	for _, s := range r.d.services.byID {
		if len(s.Destinations) > 0 {
			b.add(&replica.Batch{Histories: []*replica.History{{Service: replica.NewEndpoint(s.address()), DifferedAge: 1}}})
		}
	}
}
