package servers

// A divergence excludes the backup from a failover at once. The gate opens only when the divergence is on disk, because a crash
// of the gateway would otherwise let the backup take over without responses that clients have got.

type divergenceState uint8

const (
	noDivergence      divergenceState = iota // the newest decisions have no diverged server
	divergenceWritten                        // they have one, but the disk may have a version without
	divergenceOnDisk                         // the decisions on disk have one, and so have all later versions
)

// divergenceProgress follows a divergence on its way to the disk.
type divergenceProgress struct {
	state  divergenceState
	number uint64 // with divergenceWritten: number of the first version that has the divergence
}

func (r *Decisions) hasDivergence() bool {
	for i, s := range r.Servers {
		if s.Diverged != nil && i != r.Primary {
			return true
		}
	}
	return false
}

// loadedDivergence returns the state for decisions that come from the disk.
func loadedDivergence(r *Decisions) divergenceProgress {
	if r.hasDivergence() {
		return divergenceProgress{state: divergenceOnDisk}
	}
	return divergenceProgress{state: noDivergence}
}

func (d *divergenceProgress) noteWrite(r *Decisions) {
	switch {
	case !r.hasDivergence():
		d.state = noDivergence
	case d.state == noDivergence:
		d.state = divergenceWritten
		d.number = r.Number
	}
}

func (d *divergenceProgress) noteStored(number uint64) {
	if d.state == divergenceWritten && number >= d.number {
		d.state = divergenceOnDisk
	}
}

// emitGate opens or closes the gate of a stateful service, if that is due.
func (g *Group) emitGate(v int, open bool) {
	gate := Gate{v, g.divergence.state == divergenceOnDisk}
	if last := g.emitted.gates[v]; g.catalog[v].Config.Stateful && gate.Open == open && (last == nil || *last != gate) {
		g.emitted.gates[v] = &gate
		g.emit(gate)
	}
}
