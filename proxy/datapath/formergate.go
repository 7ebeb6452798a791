package datapath

import (
	"slices"
	"time"

	"sttcp/proxy/conn"
	"sttcp/takeover/replica"
)

// Version 0.1 has no field gate.status, so its connections arrive with an open gate. That is right for its records, which prove
// nothing. But an upgrade and a handover also bring the digests, and these show whether the gate can close at once. Otherwise an
// idle connection would lose its backup at the next takeover.

const gateStatus = "conn.gate.status"

// formerDoubts are the flags by which version 0.1 notes that the client may have bytes before proof.same that were not compared.
var formerDoubts = []string{"conn.proof.tainted", "conn.proof.restarted", "conn.proof.has_flight"}

// deriveGate sets the gate of a connection that has the exact state of version 0.1. hasDoubt is true if that state has one of
// formerDoubts.
func (e *planeEntry) deriveGate(hasDoubt bool) {
	c := &e.Conn
	hasTwoLegs := e.HasLeg(0) && e.HasLeg(1)
	switch {
	case c.State != conn.ConnOpen || !hasTwoLegs && c.Proof.Spliced == 0:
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

// gateDeriverForEntries returns the function that completes the conversion of an entry with a former shape.
func gateDeriverForEntries(former *shape) func(to, from []byte) {
	fields := appendFields(nil, field{}, former)
	if slices.ContainsFunc(fields, func(f field) bool { return f.name == gateStatus }) {
		return func(_, _ []byte) {}
	}
	doubts := slices.DeleteFunc(fields, func(f field) bool { return !slices.Contains(formerDoubts, f.name) })
	return func(to, from []byte) {
		if e, _ := cut[planeEntry](to); e.Tenure != otherTenure { // otherwise it is only a record
			e.deriveGate(slices.ContainsFunc(doubts, func(f field) bool { return from[f.offset] != 0 }))
		}
	}
}

// gateDeriverForRecords returns the function that completes the connections of a handover. Call it once for each of the batch's
// records, in their order.
func gateDeriverForRecords(batch *replica.Batch) func(*planeEntry) {
	var doubts []int
	for i, f := range batch.Layout.GetFields() {
		if f.Name == gateStatus {
			return func(*planeEntry) {}
		}
		if slices.Contains(formerDoubts, f.Name) {
			doubts = append(doubts, i)
		}
	}
	records := batch.Records
	return func(e *planeEntry) {
		e.deriveGate(slices.ContainsFunc(doubts, func(i int) bool { return records[0].Values[i] != 0 }))
		records = records[1:]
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
