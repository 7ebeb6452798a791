package datapath

import (
	"sync/atomic"
	"time"

	"sttcp/proxy/plane/datapath/relay"
	"sttcp/proxy/types/conn"
)

// A server that loses power sends neither FIN nor RST, so its idle legs still look healthy after it has rebooted. When a
// restart is suspected (see Doubt), a leg therefore counts only once the server has sent a packet on it. Maintain probes the
// silent legs until they answer.

const (
	// clockTick is the worst resolution of the data plane's clock. Probes wait that long after Doubt, because a reply within
	// the same tick could not be told from an older packet.
	clockTick = 10 * time.Millisecond
	// The pause between two probes of a leg doubles between these limits. Linux answers only one probe in 500 ms.
	firstProbePause, lastProbePause = 520 * time.Millisecond, time.Minute
	// If no daemon has run for unwatchedFor, a server may have restarted unnoticed.
	unwatchedFor = 10 * time.Second
)

func (t *table) doubtedAt(e *planeEntry, l int) uint32 {
	return atomic.LoadUint32(&t.globals.DoubtedAt[e.Server[l]&maxServerID])
}

// isDoubted reports whether an open leg has been silent since Doubt was called for its server, like is_unheard in table.h.
func (t *table) isDoubted(e *planeEntry, l int) bool {
	leg, doubtedAt := &e.Conn.Leg[l], t.doubtedAt(e, l)
	if doubtedAt == 0 || !e.HasLeg(l) || leg.Close == conn.CloseReset {
		return false
	}
	now := planeClock()
	return now-leg.ReceivedAt >= now-doubtedAt
}

// isUnheard returns the value of conn.Leg.Unheard.
func (t *table) isUnheard(e *planeEntry, l int) bool {
	awaitsRecovery := !t.isForwardedHere(e) || e.Conn.Leg[l].State == conn.LegRecovering
	return e.HasLeg(l) && awaitsRecovery || t.isDoubted(e, l)
}

// withUnheard marks the unheard legs of an entry's connection.
func (t *table) withUnheard(c conn.Conn, e *planeEntry) conn.Conn {
	for l, server := range e.Server {
		for i, leg := range c.Legs {
			if leg.Up && leg.Server == server && t.isUnheard(e, l) {
				c.Legs[i].Unheard = true
			}
		}
	}
	return c
}

// nextProbe schedules the next probe of a connection's legs that have been silent since Doubt.
func (t *table) nextProbe(e *planeEntry, now uint32) (next planned) {
	for l := range e.Conn.Leg {
		if !t.isDoubted(e, l) || e.Conn.Phase == conn.PhaseParked {
			continue
		}
		doubtedAt, probedAt := t.doubtedAt(e, l), e.Conn.Leg[l].ProbedAt
		pause := min(max(conn.Elapsed(probedAt, doubtedAt), firstProbePause), lastProbePause)
		sinceProbe := time.Duration(now-probedAt) * time.Millisecond
		next = sooner(next, planned{conn.CommandProbeLeg, max(pause-sinceProbe, clockTick-conn.Elapsed(now, doubtedAt))})
	}
	return next
}

// probesOf returns a command for each doubted leg of a connection.
func (t *table) probesOf(id conn.ID) (probes []relay.Command) {
	e := t.entries[id.Slot].read()
	for l := range e.Conn.Leg {
		if t.isDoubted(&e, l) {
			probes = append(probes, relay.Command{ID: id, Kind: conn.CommandProbeLeg, Leg: l})
		}
	}
	return probes
}

// describe returns the connection of an entry, with what the states of its servers mean for its legs.
func (t *table) describe(slot uint32, e *planeEntry, now uint32) conn.Conn {
	c := e.Decode(slot, now)
	c.IsForeign = !t.serves(e.Part())
	return t.withoutEvicted(t.withUnheard(c, e))
}

// withoutEvicted clears Up on the legs to servers in state ServerOut. It anticipates the data plane, which drops these legs
// only at the connection's next packet or recheck.
func (t *table) withoutEvicted(c conn.Conn) conn.Conn {
	for i, leg := range c.Legs {
		if t.serverState(leg.Server) == conn.ServerOut {
			c.Legs[i].Up = false
		}
	}
	return c
}
