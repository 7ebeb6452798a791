package datapath

import (
	"maps"

	"sttcp/proxy/conn"
	"sttcp/takeover/replica"
)

// In place of conn.phase, version 0.1 has the three fields conn.state, conn.hold and conn.proof.spliced. This file translates
// between both forms, for an upgrade, for a rollback, and for a cluster whose gateways run both versions.

// The names of these fields.
const phaseField, stateField, holdField, splicedField = "conn.phase", "conn.state", "conn.hold", "conn.proof.spliced"

// The phases that the values of conn.state stand for, and those of conn.hold in an open connection.
var (
	phaseOfState = []conn.Phase{conn.PhaseNew, conn.PhaseOpening, conn.PhaseServing, conn.PhaseFinished, conn.PhaseClosed, conn.PhaseRecovering}
	phaseOfHold  = []conn.Phase{conn.PhaseServing, conn.PhaseHolding, conn.PhaseParked, conn.PhaseDetached}
)

// derivePhase sets the phase in an entry or a record of a build without phases.
func (e *planeEntry) derivePhase(former formerFields) {
	state, hold := former.value(stateField), former.value(holdField)
	if state >= uint64(len(phaseOfState)) || hold >= uint64(len(phaseOfHold)) {
		e.Conn.SetPhase(conn.PhaseClosed) // a rollback has left the number of a phase here, see withStateAlias
		return
	}
	phase, whileOpen := phaseOfState[state], phaseOfHold[hold]
	if former.value(splicedField) != 0 {
		whileOpen = conn.PhaseSplicing
	}
	if whileOpen == conn.PhaseDetached {
		e.dropFormerLeg()
	}
	if phase == conn.PhaseRecovering {
		e.Conn.RecordedPhase = whileOpen
	}
	if phase == conn.PhaseServing {
		phase = whileOpen
	}
	e.Conn.SetPhase(phase)
}

// addFormerLeg gives the copy of a detached connection the form of version 0.1, which records still have: a live leg whose FIN
// marks the end of the responses.
func (e *planeEntry) addFormerLeg() {
	leg := &e.Conn.Leg[e.Conn.Primary&1]
	leg.State = conn.LegEstablished
	leg.Close = conn.CloseFin
	leg.Fin = e.Conn.Sent.End + 1
	if e.Conn.Sent.Closed != 0 {
		leg.Fin = e.Conn.Sent.Fin
	}
}

// dropFormerLeg reverses addFormerLeg.
func (e *planeEntry) dropFormerLeg() {
	leg := &e.Conn.Leg[e.Conn.Primary&1]
	leg.State = conn.LegDropped
	if wasSentFIN := e.Conn.Sent.Closed != 0 && e.Conn.Sent.End == leg.Fin; !wasSentFIN {
		e.Conn.Sent.End = leg.Fin - 1
	}
}

// derivedField is a field that a record carries for the standbys of a former version. This build skips it.
type derivedField struct {
	*replica.Field
	isSet func(*planeEntry) bool
}

// formerPhaseFields tell a standby of version 0.1 what it needs for a takeover.
var formerPhaseFields = []derivedField{
	{&replica.Field{Name: stateField, Constants: map[uint64]string{0: "CONN_CLOSED", 1: "CONN_OPEN"}}, (*planeEntry).isEstablished},
	{
		&replica.Field{Name: holdField, Constants: map[uint64]string{0: "HOLD_NONE", 1: "HOLD_DETACHED"}},
		func(e *planeEntry) bool { return e.Conn.IsDetached() },
	},
	{&replica.Field{Name: splicedField}, func(e *planeEntry) bool { return e.Conn.IsOrWillBe(conn.PhaseSplicing) }},
}

// withStateAlias returns a layout in which conn.state is a second name for the number in conn.phase. So version 0.1 can read the
// table after a rollback. That version resets the connections that are parked, detached, splicing or recovering, and recovers all
// other open connections as after a crash. TestRollbackReadsPhases holds the numbers.
func (l layout) withStateAlias() layout {
	entries := l.Maps[planeMapEntries]
	connection := entries.Value.Fields["conn"]
	phase := connection.Fields["phase"]
	entries.Value = entries.Value.with("conn", connection.with("state", &shape{Offset: phase.Offset, Size: phase.Size}))
	l.Maps = maps.Clone(l.Maps)
	l.Maps[planeMapEntries] = entries
	return l
}

// dropStateAlias reverses withStateAlias.
func (l layout) dropStateAlias() {
	if connection := l.Maps[planeMapEntries].Value.Fields["conn"]; connection != nil && connection.Fields["phase"] != nil {
		delete(connection.Fields, "state")
	}
}

// with returns a copy of a struct's shape in which a field is added or replaced.
func (s *shape) with(name string, field *shape) *shape {
	changed := *s
	changed.Fields = maps.Clone(s.Fields)
	changed.Fields[name] = field
	return &changed
}
