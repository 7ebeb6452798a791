package world

import (
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
)

// Cause begins a fault of a host, and returns its repair.
func (w *World) Cause(fault rig.Fault, victim *lab.Host) (repair func()) {
	w.Helper()
	undo, err := fault.Begin(w.Ctx, &w.Scene, victim)
	w.Must(err)
	return func() {
		w.Helper()
		w.Must(undo())
	}
}

// PrimaryAway is the length of an outage in tests whose clients may have to wait for the primary's return. It exceeds
// lag.limit.
const PrimaryAway = 3 * time.Second

// PrimaryFaults are the three ways in which a primary is lost.
var PrimaryFaults = []rig.Fault{rig.Killed, rig.CutOff, rig.Paused}

// IsFatal reports whether one of PrimaryFaults ends the server's connections. After the other faults, the server can continue them.
func IsFatal(fault rig.Fault) bool { return fault.Name == rig.Killed.Name }

// Rounds returns how often both servers are lost in turn.
func Rounds() int { return labtest.Size(1, 2, 10) }
