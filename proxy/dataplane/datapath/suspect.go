package datapath

import (
	"sync/atomic"
	"time"

	"sttcp/proxy/types/conn"
)

// A server that loses power sends neither FIN nor RST, so its idle legs still look healthy after it has rebooted. When a restart is
// suspected (see Doubt), a leg is therefore trusted only once the server has sent a packet on it. Maintain probes the silent legs until
// they answer.

const (
	// clockTick is the worst resolution of the data plane's clock. Probes wait that long after Doubt, because a reply within the same tick
	// could not be distinguished from an older packet.
	clockTick = 10 * time.Millisecond
	// If no daemon has run for unwatchedFor, a server may have restarted unnoticed.
	unwatchedFor = 10 * time.Second
)

func (t *connTable) doubtedAt(e *tableEntry, l int) int64 {
	return atomic.LoadInt64(&t.globals.DoubtedAt[e.Server[l]&maxServerID])
}

// isDoubted reports whether an open leg has been silent since Doubt was called for its server, like is_suspect in table.h.
func (t *connTable) isDoubted(e *tableEntry, l int) bool {
	leg, doubtedAt := &e.Conn.Leg[l], t.doubtedAt(e, l)
	if doubtedAt == 0 || !e.HasLeg(l) || leg.Close == conn.CloseReset {
		return false
	}
	return leg.ReceivedAt <= doubtedAt
}

// isSuspect returns the value of conn.Leg.IsSuspect.
func (t *connTable) isSuspect(e *tableEntry, l int) bool {
	awaitsRecovery := !t.isForwardedHere(e) || e.Conn.Leg[l].State == conn.LegRecovering
	return e.HasLeg(l) && awaitsRecovery || t.isDoubted(e, l)
}

// withProbes marks the suspect and the silent legs of an entry's connection.
func (t *connTable) withProbes(c conn.Conn, e *tableEntry) conn.Conn {
	for l, server := range e.Server {
		for i, leg := range c.Legs {
			if leg.Up && leg.Server == server && e.HasLeg(l) {
				c.Legs[i].IsSuspect = t.isSuspect(e, l)
				c.Legs[i].IsSilent = t.isSilent(e, l)
			}
		}
	}
	return c
}

// doubtProbe plans the next probe of leg l, if it has been silent since Doubt.
func (t *connTable) doubtProbe(e *tableEntry, l int, now int64) delayedCommand {
	if !t.isDoubted(e, l) || e.Conn.Phase == conn.PhaseParked {
		return delayedCommand{}
	}
	doubtedAt, probedAt := t.doubtedAt(e, l), e.Conn.Leg[l].ProbedAt
	pause := min(max(conn.Elapsed(probedAt, doubtedAt), firstProbePause), lastProbePause)
	return delayedCommand{conn.CommandProbeLeg, max(pause-conn.Elapsed(now, probedAt), clockTick-conn.Elapsed(now, doubtedAt))}
}

// describe returns the connection of an entry, with its legs annotated according to their servers' states.
func (t *connTable) describe(slot uint32, e *tableEntry, now int64) conn.Conn {
	c := e.Decode(slot, now)
	c.IsForeign = !t.serves(e.Part())
	return t.withoutEvicted(t.withProbes(c, e))
}

// withoutEvicted clears Up on the legs to servers in state ServerOut. It anticipates the data plane, which drops these legs
// only at the connection's next packet or recheck.
func (t *connTable) withoutEvicted(c conn.Conn) conn.Conn {
	for i, leg := range c.Legs {
		if t.serverState(leg.Server) == conn.ServerOut {
			c.Legs[i].Up = false
		}
	}
	return c
}
