package controller

import (
	"context"
	"slices"

	"sttcp/proxy/servers"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// tally fixes the target for a series of counts with the same ID. For each connection, it stores the highest sequence number
// that any server had acknowledged at the first count. Later counts check whether each server has caught up with that number.
// A tally needs no lock, because a group requests the next count only after the previous result.
type tally struct {
	id    uint64
	acked map[conn.ID]uint32
}

// startCount carries out the effect servers.Count. It runs in the loop; another goroutine counts.
func (g *group) startCount(count servers.Count) {
	if g.counting == nil || g.counting.id != count.ID {
		g.counting = &tally{id: count.ID}
	}
	requester := g.machine
	counting := g.counting
	g.c.loop.start(func(ctx context.Context) {
		if wait.Sleep(ctx, count.After) {
			g.postResult(requester, servers.Counted{ID: count.ID, Loads: g.loads(g.c.datapath.Census, counting)})
		}
	})
}

// loads counts the group's connections in a census. The result is indexed by service and server.
func (g *group) loads(census func(yield func(conn.Conn, int)), counting *tally) [][]servers.Load {
	loads := make([][]servers.Load, len(g.services))
	for _, s := range g.services {
		loads[s.Index] = make([]servers.Load, len(s.Servers))
	}
	services := g.Catalog()
	census(func(c conn.Conn, n int) {
		switch s := services.Find(c.Service); {
		case s == nil:
		case c.State == conn.StateOpening:
			addHalfOpen(loads[s.Index], s, c, n)
		default:
			counting.add(loads[s.Index], s, c, n)
		}
	})
	for _, s := range services { // closed connections come last, so that one that closes meanwhile is not left out
		for i, server := range s.Servers {
			missed, settling := g.c.datapath.Missed(server.ID)
			loads[s.Index][i].Missed = missed
			loads[s.Index][i].Lacking += settling
			loads[s.Index][i].Unsettled = !g.c.datapath.IsSettled(s.FrozenID())
		}
	}
	return loads
}

// reportMissed reports the stateful servers that lack data of an aborted connection. Otherwise only the count before a failover
// would find that, and until then the status would promise a backup that cannot take over.
func (c *Controller) reportMissed() error {
	for _, s := range c.services {
		if !s.Config.Stateful {
			continue
		}
		for i, server := range s.Servers {
			if missed, _ := c.datapath.Missed(server.ID); missed > 0 {
				s.group.report(servers.Report{Service: s.Index, Server: i, Problem: servers.HasMissed})
			}
		}
	}
	return nil
}

// add counts n connections like c in the loads of their service's servers.
func (t *tally) add(loads []servers.Load, s *catalog.Service, c conn.Conn, n int) {
	if len(c.Legs) == 0 {
		return // the data plane closes such a connection, but another gateway's record can describe one
	}
	legAt := slices.Repeat([]int{noLeg}, len(s.Servers)) // for each server: the index of its open leg
	for i, leg := range c.Legs {
		if server := s.Find(leg.Server); server >= 0 && leg.IsOpen() {
			legAt[server] = i
		}
	}
	isClass := c.ID == conn.ID{} // its connections never lack data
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
func addHalfOpen(loads []servers.Load, s *catalog.Service, c conn.Conn, n int) {
	for i, server := range s.Servers {
		if !c.HasOpenLeg(server.ID) {
			loads[i].Without += n
		}
	}
}

// noLeg is used instead of a leg's index if there is no such leg.
const noLeg = -1

// ackedAtBeginning returns the highest acknowledgement of a connection's servers when the tally first saw it.
func (t *tally) ackedAtBeginning(c conn.Conn) uint32 {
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
