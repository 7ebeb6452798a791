package controller

import (
	"slices"

	"sttcp/proxy/servers"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// connCounter counts how the connections of a group depend on each server.
type connCounter struct {
	catalog catalog.Group
	plane   interface {
		runtimeSettings
		serverTable
	}
	latest *connCountTarget // of the machine's latest count, or nil; owned by the loop
}

// connCountTarget fixes the target for a series of counts with the same ID. For each connection, it stores the highest sequence number that
// any server had acknowledged at the first count. Later counts check whether each server has caught up with that number. It needs no lock,
// because a group requests the next count only after the previous result.
type connCountTarget struct {
	id    uint64
	acked map[conn.ID]uint32
}

// tallyFor returns the connCountTarget for the counts with an ID. It runs in the loop.
func (co *connCounter) tallyFor(id uint64) *connCountTarget {
	if co.latest == nil || co.latest.id != id {
		co.latest = &connCountTarget{id: id}
	}
	return co.latest
}

// loads counts the group's connections in CountByClass. The result is indexed by service and server.
func (co *connCounter) loads(census func(yield func(conn.Conn, int)), counting *connCountTarget) [][]servers.ConnCounts {
	loads := make([][]servers.ConnCounts, len(co.catalog))
	for _, s := range co.catalog {
		loads[s.Index] = make([]servers.ConnCounts, len(s.Servers))
	}
	services := co.catalog.Latest()
	census(func(c conn.Conn, n int) {
		switch s := services.Find(c.Service); {
		case s == nil:
		case c.State == conn.StateOpening:
			addHalfOpen(loads[s.Index], s, c, n)
		default:
			counting.add(loads[s.Index], s, c, n)
		}
	})
	for _, s := range services { // closed connections come last, so that a connection that closes during the count is not missed
		for i, server := range s.Servers {
			missed, settling := co.plane.Missed(server.ID)
			loads[s.Index][i].Missed = missed
			loads[s.Index][i].Lacking += settling
			loads[s.Index][i].Unsettled = !co.plane.IsSafeToCopy(s.FrozenID())
		}
	}
	return loads
}

// add counts n connections like c in the loads of their service's servers.
func (t *connCountTarget) add(loads []servers.ConnCounts, s *catalog.Service, c conn.Conn, n int) {
	if len(c.Legs) == 0 {
		return // the data plane closes such a connection, but another gateway's record can describe one
	}
	legAt := slices.Repeat([]int{noLeg}, len(s.Servers)) // for each server: the index of its open leg
	for i, leg := range c.Legs {
		if server := s.Find(leg.Server); server >= 0 && leg.IsOpen() {
			legAt[server] = i
		}
	}
	isClass := c.ID == conn.ID{} // connections counted by class are never missing data
	for server, i := range legAt {
		load := &loads[server]
		if i == noLeg {
			load.Without += n
			continue
		}
		load.Legs += n
		if !isClass && conn.Before(c.Legs[i].Acked, t.ackedAtBeginning(c)) {
			load.Lacking += n
		} else if conn.Before(c.Legs[i].Sent, c.ResponseEnd) {
			load.Behind += n
		}
	}
}

// addHalfOpen counts n half-open connections like c for each server at which they have no leg. A stale server must not return
// while such a connection can still complete its handshake, because the server would miss its writes.
func addHalfOpen(loads []servers.ConnCounts, s *catalog.Service, c conn.Conn, n int) {
	for i, server := range s.Servers {
		if !c.HasOpenLeg(server.ID) {
			loads[i].Without += n
		}
	}
}

// noLeg is used instead of a leg's index if there is no such leg.
const noLeg = -1

// ackedAtBeginning returns the highest acknowledgement of a connection's servers at the time when t first saw the connection.
func (t *connCountTarget) ackedAtBeginning(c conn.Conn) uint32 {
	if acked, ok := t.acked[c.ID]; ok {
		return acked
	}
	acked := c.Legs[0].Acked
	for _, leg := range c.Legs {
		if conn.Before(acked, leg.Acked) {
			acked = leg.Acked
		}
	}
	if t.acked == nil {
		t.acked = map[conn.ID]uint32{}
	}
	t.acked[c.ID] = acked
	return acked
}
