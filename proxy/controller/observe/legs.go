package observe

import (
	"slices"

	"sttcp/proxy/types/conn"
)

// maxFormerLegs limits how many former legs of a connection are kept for its log line. The oldest legs are forgotten.
const maxFormerLegs = 8

// formerLegs lists the legs of a connection whose places in the data plane's table other legs have taken.
type formerLegs struct {
	id   conn.ID
	legs []conn.Leg
}

// LegEnded keeps a replaced leg for its connection's log line. A connection of the worker to a server gets a line of its own,
// because it may end before or after its client's connection.
func (o *Observer) LegEnded(c conn.Conn, leg conn.Leg) {
	if !c.IsDirect {
		o.keepFormerLeg(c.ID, leg)
	} else if s := o.byDirect[c.Service]; s != nil {
		o.ends.AddDirect(s.Latest(), c, leg)
	}
}

func (o *Observer) keepFormerLeg(id conn.ID, leg conn.Leg) {
	legs := slices.DeleteFunc(o.takeFormerLegs(id), func(former conn.Leg) bool {
		return former.Server == leg.Server && former.Source == leg.Source && former.Lost == leg.Lost
	})
	if len(legs) == maxFormerLegs {
		legs = slices.Delete(legs, 0, 1)
	}
	o.former[id.Slot] = formerLegs{id, append(legs, leg)}
}

// takeFormerLegs returns the former legs of a connection, and forgets them.
func (o *Observer) takeFormerLegs(id conn.ID) []conn.Leg {
	former := o.former[id.Slot]
	delete(o.former, id.Slot)
	if former.id != id {
		return nil
	}
	return former.legs
}
