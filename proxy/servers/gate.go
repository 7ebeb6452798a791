package servers

import "slices"

// A doubt bars the backup from a failover at once. The gate opens only when the doubt is on disk, because a crash
// of the gateway would otherwise let the backup take over without responses that clients have got.

type doubtState uint8

const (
	noDoubt      doubtState = iota // the newest decisions have no doubtful server
	doubtWritten                   // they have one, but the disk may have a version without
	doubtOnDisk                    // the decisions on disk have one, and so have all later versions
)

// doubtProgress follows a doubt on its way to the disk.
type doubtProgress struct {
	state  doubtState
	number uint64 // with doubtWritten: number of the first version that has the doubt
}

func (r *Decisions) hasDoubt() bool {
	return slices.ContainsFunc(r.Servers, func(s ServerDecisions) bool { return s.Doubtful != nil && s.Name != r.Primary })
}

// loadedDoubt returns the state for decisions that come from the disk.
func loadedDoubt(r *Decisions) doubtProgress {
	if r.hasDoubt() {
		return doubtProgress{state: doubtOnDisk}
	}
	return doubtProgress{state: noDoubt}
}

func (d *doubtProgress) noteWrite(r *Decisions) {
	switch {
	case !r.hasDoubt():
		d.state = noDoubt
	case d.state == noDoubt:
		d.state = doubtWritten
		d.number = r.Number
	}
}

func (d *doubtProgress) noteStored(number uint64) {
	if d.state == doubtWritten && number >= d.number {
		d.state = doubtOnDisk
	}
}

// emitGate opens or closes the gate of a stateful service, if that is due.
func (g *Group) emitGate(v int, open bool) {
	gate := Gate{v, g.doubt.state == doubtOnDisk}
	if last := g.emitted.gates[v]; g.catalog[v].Config.Stateful && gate.Open == open && (last == nil || *last != gate) {
		g.emitted.gates[v] = &gate
		g.emit(gate)
	}
}
