package servers

// divergenceState tracks whether a backup's divergence has reached the disk. Only then may the gate open, so that clients
// receive responses that the backup did not send. If it opened earlier and the gateway crashed, the next daemon could fail over
// to the diverged backup.
type divergenceState uint8

const (
	noDivergence      divergenceState = iota // the newest decisions have no diverged server
	divergenceWritten                        // a server has diverged, but that may not be on disk yet
	divergenceOnDisk                         // the version on disk and all later versions have a diverged server
)

// divergenceProgress is a divergenceState with the version of the decisions for which it waits.
type divergenceProgress struct {
	state  divergenceState
	number uint64 // with divergenceWritten: number of the first version that has the divergence
}

// loadedDivergence returns the state for decisions that come from the disk.
func loadedDivergence(r *Decisions) divergenceProgress {
	if r.hasDivergence() {
		return divergenceProgress{state: divergenceOnDisk}
	}
	return divergenceProgress{state: noDivergence}
}

func (d *divergenceProgress) recordWrite(r *Decisions) {
	switch {
	case !r.hasDivergence():
		d.state = noDivergence
	case d.state == noDivergence:
		d.state = divergenceWritten
		d.number = r.Number
	}
}

func (d *divergenceProgress) onDecisionsStored(number uint64) {
	if d.state == divergenceWritten && number >= d.number {
		d.state = divergenceOnDisk
	}
}
