package servers

import "slices"

// A doubt bars the backup from a failover at once. The gate opens only when the doubt is on disk, because a crash
// of the gateway would otherwise let the backup take over without answers that clients have got.

type doubtState uint8

const (
	noDoubt      doubtState = iota // the newest record has no doubtful server
	doubtWritten                   // it has one, but the disk may have a record without
	doubtOnDisk                    // the record on disk has one, and so have all later records
)

// doubtRecord follows a doubt on its way to the disk.
type doubtRecord struct {
	state  doubtState
	number uint64 // with doubtWritten: number of the first record that has the doubt
}

func (r *Record) hasDoubt() bool {
	return slices.ContainsFunc(r.Servers, func(s ServerRecord) bool { return s.Doubtful != nil && s.Name != r.Primary })
}

// loadedDoubt returns the state for a record that comes from the disk.
func loadedDoubt(r *Record) doubtRecord {
	if r.hasDoubt() {
		return doubtRecord{state: doubtOnDisk}
	}
	return doubtRecord{state: noDoubt}
}

func (d *doubtRecord) noteWrite(r *Record) {
	switch {
	case !r.hasDoubt():
		d.state = noDoubt
	case d.state == noDoubt:
		d.state, d.number = doubtWritten, r.Number
	}
}

func (d *doubtRecord) noteRecorded(number uint64) {
	if d.state == doubtWritten && number >= d.number {
		d.state = doubtOnDisk
	}
}

// emitGate opens or closes the gate of a stateful service, if that is due.
func (g *Group) emitGate(v int, open bool) {
	gate := Gate{v, g.doubt.state == doubtOnDisk}
	if last := g.emitted.gates[v]; g.cfg.Services[v].Stateful && gate.Open == open && (last == nil || *last != gate) {
		g.emitted.gates[v] = &gate
		g.emit(gate)
	}
}
