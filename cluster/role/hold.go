package role

import "time"

// applyHold renews or ends the pause of a gateway that may have been replaced; see election.StateMachine.MustHold. No gateway can
// replace the holder of a lease. A gateway that stands by lets its pause run out, because packets still arrive until the successor has
// announced the address again.
func (m *StateMachine) applyHold(now time.Time) Effect {
	isIrreplaceable := m.candidate != nil && m.holdsLease(now)
	switch {
	case !m.isServing:
		m.heldAt = time.Time{}
	case m.MustHold() && !isIrreplaceable:
		if now.Sub(m.heldAt) >= m.c.Heartbeat/2 {
			m.heldAt = now
			return Hold{On: true}
		}
	case !m.heldAt.IsZero():
		m.heldAt = time.Time{}
		return Hold{On: false}
	}
	return nil
}
