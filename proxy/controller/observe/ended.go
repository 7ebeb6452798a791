package observe

import (
	"slices"

	"sttcp/proxy/types/conn"
)

// remove frees everything that the daemon keeps about a connection that has ended. The slot may already hold another connection.
func (o *Observer) remove(id conn.ID) {
	if p := o.proofs[id.Slot]; p != nil && p.id == id {
		o.endProof(id.Slot)
	}
	if o.prev[id.Slot].id == id {
		delete(o.prev, id.Slot)
	}
	o.joiner.Ended(id)
}

// RemoveEnded removes the connections that ended without an event. One goroutine calls it periodically, with the number of end events that
// were lost because the ring buffer was full. It searches only if that number has changed, and once after the start, because an upgrade
// discards the end events in the previous ring buffer.
func (o *Observer) RemoveEnded(endsLost uint64) error {
	if o.endsLost != nil && *o.endsLost == endsLost {
		return nil
	}
	var known []conn.ID
	err := o.kernel.AfterEvents(func() {
		known = o.knownConnections()
		o.endsLost = &endsLost
	})
	if err != nil {
		return err
	}
	ended := slices.DeleteFunc(known, o.isOpen) // this may be slow, so events continue to be read while it runs

	// Some of these connections have only just ended, and their events still need the sessions.
	return o.kernel.AfterEvents(func() {
		for _, id := range ended {
			o.remove(id)
		}
	})
}

// knownConnections returns the connections about which the daemon keeps anything, possibly with duplicates.
func (o *Observer) knownConnections() []conn.ID {
	known := o.joiner.Followed()
	for _, p := range o.proofs {
		known = append(known, p.id)
	}
	for _, prev := range o.prev {
		known = append(known, prev.id)
	}
	return known
}

func (o *Observer) isOpen(id conn.ID) bool {
	_, isOpen := o.kernel.Progress(id)
	return isOpen
}
