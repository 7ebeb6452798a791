package observe

import (
	"slices"

	"sttcp/proxy/types/conn"
)

// maxPrevLegs limits how many previous legs of a connection are kept for its log line. The oldest legs are forgotten.
const maxPrevLegs = 8

// replacedLegs lists a connection's earlier legs, which newer legs have replaced in the data plane's table.
type replacedLegs struct {
	id   conn.ID
	legs []conn.Leg
}

// LegEnded keeps a replaced leg for its connection's log line. A connection from the worker to a server gets its own line, because it may
// end before or after its client's connection.
func (o *Observer) LegEnded(c conn.Conn, leg conn.Leg) {
	if !c.IsDirect {
		o.prev.keep(c.ID, leg)
	} else if s := o.byDirect[c.Service]; s != nil {
		o.ends.AddDirect(s.Latest(), c, leg)
	}
}

// prevLegTable holds the replaced legs of open connections, by slot.
type prevLegTable map[uint32]replacedLegs

func (t prevLegTable) keep(id conn.ID, leg conn.Leg) {
	legs := slices.DeleteFunc(t.take(id), func(prev conn.Leg) bool {
		return prev.Server == leg.Server && prev.Source == leg.Source && prev.Lost == leg.Lost
	})
	if len(legs) == maxPrevLegs {
		legs = slices.Delete(legs, 0, 1)
	}
	t[id.Slot] = replacedLegs{id, append(legs, leg)}
}

// take returns the previous legs of a connection and forgets them.
func (t prevLegTable) take(id conn.ID) []conn.Leg {
	prev := t[id.Slot]
	delete(t, id.Slot)
	if prev.id != id {
		return nil
	}
	return prev.legs
}
