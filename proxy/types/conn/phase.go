package conn

// The predicates in this file mirror the sets of phases in proxy/dataplane/bpf/core/phase.h.

// IsOpen reports whether a connection is established, and its servers' numbers are known.
func (p Phase) IsOpen() bool { return p == PhaseServing || p == PhaseSplicing || p.IsHeld() }

// IsHeld reports whether the client's new data goes to the daemon instead of the servers.
func (p Phase) IsHeld() bool { return p == PhaseHolding || p.IsSuspended() }

// IsSuspended reports whether no new data passes in either direction, because the connection waits to move or has no server.
func (p Phase) IsSuspended() bool { return p == PhaseParked || p == PhaseDetached }

// IsFinal reports whether a connection has ended.
func (p Phase) IsFinal() bool { return p == PhaseFinished || p == PhaseClosed }

func (p Phase) String() string { return PhaseNames[p] }

// SetPhase sets the phase in a record. The phase of a connection that this gateway serves
// is changed only by the data plane.
func (c *RawConn) SetPhase(phase Phase) { c.Phase = phase }

// IsOrWillBe reports whether a connection is in a phase, or will continue in that phase after its recovery.
func (c *RawConn) IsOrWillBe(phase Phase) bool {
	return c.Phase == phase || c.Phase == PhaseRecovering && c.RecordedPhase == phase
}

// IsDetached reports whether a connection is detached, or was so when it was replicated or when it finished.
func (c *RawConn) IsDetached() bool {
	hasFinishedAlone := c.Phase == PhaseFinished && !c.HasLeg(0) && !c.HasLeg(1)
	return hasFinishedAlone || c.IsOrWillBe(PhaseDetached)
}
