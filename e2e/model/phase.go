//go:build cgo

package model

import (
	"fmt"
	"iter"
	"math/bits"
	"slices"

	"sttcp/configs"
	"sttcp/proxy/types/conn"
)

// commonPhases are the phases that a connection of each mode can enter.
var commonPhases = []conn.Phase{conn.PhaseOpening, conn.PhaseServing, conn.PhaseRecovering, conn.PhaseFinished, conn.PhaseClosed}

// furtherPhases has the other phases of each mode in which the data plane chooses the servers.
var furtherPhases = map[configs.Mode][]conn.Phase{
	configs.ModeForward:      {},
	configs.ModeMoveOnDrain:  {conn.PhaseSplicing, conn.PhaseHolding, conn.PhaseParked},
	configs.ModeMove:         {conn.PhaseSplicing, conn.PhaseHolding, conn.PhaseParked},
	configs.ModeResume:       {conn.PhaseSplicing, conn.PhaseHolding, conn.PhaseParked, conn.PhaseDetached},
	configs.ModeMirror:       {conn.PhaseSplicing},
	configs.ModeMirrorJoin:   {conn.PhaseSplicing, conn.PhaseHolding},
	configs.ModeMirrorResume: {conn.PhaseSplicing, conn.PhaseHolding},
	configs.ModeStateful:     {conn.PhaseSplicing, conn.PhaseHolding},
}

// workerModes are the modes in which the worker chooses the servers. The model has no worker.
var workerModes = []configs.Mode{configs.ModeFTP, configs.ModeMirrorFTP, configs.ModeSSH, configs.ModeMirrorSSH}

// planeModes returns all modes but those of the worker.
func planeModes() (modes []configs.Mode) {
	for mode := range configs.Mode(len(configs.Modes)) {
		if !slices.Contains(workerModes, mode) {
			modes = append(modes, mode)
		}
	}
	return modes
}

// phasesOf returns the phases that a connection of a mode can enter.
func phasesOf(mode configs.Mode) []conn.Phase {
	return slices.Concat(commonPhases, furtherPhases[mode])
}

// transition is a row of the table in phase.h.
type transition struct {
	from, to conn.Phase
	cause    string
}

// transitionSet has, for each phase, a bit mask of the phases that have followed it.
type transitionSet [16]uint16

func (s *transitionSet) has(t transition) bool { return s[t.from]&(1<<t.to) != 0 }

func (s *transitionSet) add(other transitionSet) {
	for from := range s {
		s[from] |= other[from]
	}
}

// all yields the two phases of each transition.
func (s *transitionSet) all() iter.Seq2[conn.Phase, conn.Phase] {
	return func(yield func(from, to conn.Phase) bool) {
		for from, mask := range s {
			for to := range bits.Len16(mask) {
				if mask&(1<<to) != 0 && !yield(conn.Phase(from), conn.Phase(to)) {
					return
				}
			}
		}
	}
}

// checkListed returns an error if the table in phase.h lacks one of the transitions.
func (s *transitionSet) checkListed() error {
	for from, to := range s.all() {
		if !slices.ContainsFunc(transitions, func(t transition) bool { return t.from == from && t.to == to }) {
			return fmt.Errorf("transition: phase.h does not list %v -> %v", from, to)
		}
	}
	return nil
}

// checkTransitions checks that phase.h lists the transitions, and that they lead to phases of the service's mode.
func (w *world) checkTransitions(made transitionSet) {
	checked := w.made
	if w.made.add(made); w.made == checked {
		return
	}
	if err := made.checkListed(); err != nil {
		w.breached("%v", err)
	}
	for _, to := range made.all() {
		if !slices.Contains(phasesOf(w.mode), to) {
			w.breached("phase: a connection of the mode %v is %v", w.mode, to)
		}
	}
}
