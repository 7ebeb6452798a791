package datapath

import (
	"encoding/json"
	"os"
	"reflect"
	"testing"
	"unsafe"

	"sttcp/e2e/lab/labtest"
	"sttcp/proxy/conn"
	"sttcp/takeover/replica"
)

// formerLayout returns the layout of version 0.1.
func formerLayout(t *testing.T) layout {
	encoded, err := os.ReadFile("testdata/golden/layout.json")
	labtest.Must(t, err)
	was, err := decodeDescription(encoded)
	labtest.Must(t, err)
	return was.Layout
}

func memoryOf(e *planeEntry) []byte { return (&field{size: int(unsafe.Sizeof(*e))}).bytesIn(e) }

// An entry and a record of version 0.1 get the phase that their three fields stand for.
func TestFormerPhase(t *testing.T) {
	const responseEnd = 500
	was := formerLayout(t)
	formerShape, former := was.Maps[planeMapEntries].Value, newCodec(was, []string{"conn"})
	for _, tc := range []struct {
		state, hold     string
		spliced         uint64
		phase, recorded conn.Phase
	}{
		{"CONN_OPENING", "HOLD_NONE", 0, conn.PhaseOpening, 0},
		{"CONN_OPEN", "HOLD_NONE", 0, conn.PhaseServing, 0},
		{"CONN_OPEN", "HOLD_NONE", 1, conn.PhaseSplicing, 0},
		{"CONN_OPEN", "HOLD_REQUESTS", 0, conn.PhaseHolding, 0},
		{"CONN_OPEN", "HOLD_PARKED", 0, conn.PhaseParked, 0},
		{"CONN_OPEN", "HOLD_DETACHED", 0, conn.PhaseDetached, 0},
		{"CONN_RECOVERING", "HOLD_NONE", 0, conn.PhaseRecovering, conn.PhaseServing},
		{"CONN_RECOVERING", "HOLD_NONE", 1, conn.PhaseRecovering, conn.PhaseSplicing},
		{"CONN_RECOVERING", "HOLD_DETACHED", 0, conn.PhaseRecovering, conn.PhaseDetached},
		{"CONN_FINISHED", "HOLD_DETACHED", 0, conn.PhaseFinished, 0},
		{"CONN_CLOSED", "HOLD_NONE", 1, conn.PhaseClosed, 0},
	} {
		values := map[string]uint64{
			stateField: former.byName[stateField].enum[tc.state], holdField: former.byName[holdField].enum[tc.hold], splicedField: tc.spliced,
			"conn.leg[0].state": former.byName["conn.leg[0].state"].enum["LEG_ESTABLISHED"], "conn.leg[0].fin": responseEnd + 1,
		}
		entry, record := make([]byte, formerShape.Size), &replica.Record{}
		for _, f := range former.fields {
			writeInteger(entry[f.offset:][:f.size], values[f.name])
			record.Values = append(record.Values, values[f.name])
		}
		replicated, err := decodeOne(newCodec(ownLayout(), replicatedParts), former.layout(), record, 0)
		labtest.Must(t, err)
		var upgraded planeEntry
		newConverter(ownLayout().Maps[planeMapEntries].Value, formerShape)(memoryOf(&upgraded), entry)
		completerOfEntries(formerShape)(memoryOf(&upgraded), entry)
		for _, e := range []*planeEntry{&replicated, &upgraded} {
			if e.Conn.Phase != tc.phase || e.Conn.RecordedPhase != tc.recorded {
				t.Errorf("%+v: the phase is %v, and the recorded phase %v", tc, e.Conn.Phase, e.Conn.RecordedPhase)
			}
			isDetached := tc.hold == "HOLD_DETACHED"
			if e.HasLeg(0) == isDetached || isDetached && e.Conn.Sent.End != responseEnd {
				t.Errorf("%+v: has a leg: %v; the responses end at %d", tc, e.HasLeg(0), e.Conn.Sent.End)
			}
		}
	}
}

// A standby of version 0.1 learns which connections are open, and must not take a splice for a finished failover.
func TestFormerStandbyReadsPhases(t *testing.T) {
	c := tableOf(labtest.Rand(t), 1).replication.replicated
	for _, tc := range []struct {
		phase, recorded conn.Phase
		state           string
		spliced         uint64
	}{
		{conn.PhaseServing, 0, "CONN_OPEN", 0},
		{conn.PhaseServing, conn.PhaseSplicing, "CONN_OPEN", 0},
		{conn.PhaseParked, 0, "CONN_OPEN", 0},
		{conn.PhaseSplicing, 0, "CONN_OPEN", 1},
		{conn.PhaseRecovering, conn.PhaseSplicing, "CONN_OPEN", 1},
		{conn.PhaseDetached, 0, "CONN_OPEN", 0},
		{conn.PhaseFinished, 0, "CONN_CLOSED", 0},
	} {
		var e planeEntry
		e.Conn.Phase, e.Conn.RecordedPhase, e.Conn.Client.Acked = tc.phase, tc.recorded, 1
		sent := fieldsOfRecords(c.layout())(c.encode(0, &e, 0))
		state := formerPhaseFields[0].Constants[sent.value(stateField)]
		if state != tc.state || sent.value(splicedField) != tc.spliced {
			t.Errorf("%+v: the standby reads %s, and spliced %d", tc, state, sent.value(splicedField))
		}
	}
}

// A detached connection's record has a closed leg for a standby of version 0.1. A standby of this version has no leg.
func TestRecordOfDetached(t *testing.T) {
	const responseEnd = 500
	active, standby := tableOf(labtest.Rand(t), 1), tableOf(labtest.Rand(t), 1)
	standby.table.globals.Standby[0], standby.table.entries[0].Tenure = 1, otherTenure
	c := &active.table.entries[0].Conn
	c.Phase, c.Sent.End, c.Leg[0].State = conn.PhaseDetached, responseEnd, conn.LegDropped
	labtest.Must(t, receive(active.replication.Snapshot, func(batch *replica.Batch) error {
		sent := fieldsOfRecords(batch.Layout)(batch.Records[0])
		if hold, fin := sent.value(holdField), sent.value("conn.leg[0].fin"); hold == 0 || fin != responseEnd+1 {
			t.Errorf("version 0.1 reads the hold %d, and a FIN before %d", hold, fin)
		}
		return standby.replication.Apply(batch)
	}))
	if e := &standby.table.entries[0]; e.Conn.Phase != conn.PhaseDetached || e.HasLeg(0) || e.Conn.Sent.End != responseEnd {
		t.Errorf("the standby has %+v", e.Conn)
	}
}

// After a rollback, version 0.1 reads the phase's number as conn.state. It resets a connection whose number it does not know.
func TestRollbackReadsPhases(t *testing.T) {
	was, pinned := formerLayout(t), ownLayout().withStateAlias()
	formerShape, state := was.Maps[planeMapEntries].Value, newCodec(was, []string{stateField})
	want := map[conn.Phase]string{
		conn.PhaseNew: "CONN_NEW", conn.PhaseOpening: "CONN_OPENING", conn.PhaseServing: "CONN_OPEN",
		conn.PhaseHolding: "CONN_RECOVERING", conn.PhaseFinished: "CONN_FINISHED", conn.PhaseClosed: "CONN_CLOSED",
	}
	for phase := range conn.PhaseNames {
		var e planeEntry
		e.Conn.Phase = phase
		entry := make([]byte, formerShape.Size)
		fits := newConverter(formerShape, pinned.Maps[planeMapEntries].Value)(entry, memoryOf(&e))
		if got := state.layout().Fields[0].Constants[uint64(entry[state.fields[0].offset])]; !fits || got != want[phase] {
			t.Errorf("version 0.1 reads %v as %q (fits: %v), want %q", phase, got, fits, want[phase])
		}
		completerOfEntries(formerShape)(memoryOf(&e), entry)
		if want[phase] == "" && e.Conn.Phase != conn.PhaseClosed {
			t.Errorf("after a rollback and a second upgrade, a connection that was %v is %v", phase, e.Conn.Phase)
		}
	}
	encoded, err := json.Marshal(description{Layout: pinned})
	labtest.Must(t, err)
	if own, err := decodeDescription(encoded); err != nil || !reflect.DeepEqual(own.Layout, ownLayout()) {
		t.Errorf("this build does not recognize its own layout: %v", err)
	}
}
