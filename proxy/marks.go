package proxy

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"sttcp/proxy/servers"
)

// This file carries the stale marks to other groups and gateways, and keeps what a standby learns about restarts.

// hearing records whose marks a gateway has got for a shard. The loop owns it.
type hearing struct {
	sinceStart, sinceTakeover map[string]bool // by the name of the node
}

// Marks returns the stale marks of FTP and SSH, for Meet on the other gateways. The caller must not change them.
func (shard *Shard) Marks() []byte { return shard.decisions.Load().marks() }

// Meet unites this gateway's stale marks with those of all nodes that it hears now, which are listed by name. A witness has none.
// isAfterTakeover means that this gateway has just become active, so that the former gateway may have made further marks.
func (shard *Shard) Meet(marks map[string][]byte, isAfterTakeover bool) {
	shard.c.loop.post(func() {
		if isAfterTakeover {
			clear(shard.heard.sinceTakeover)
		}
		for node, encoded := range marks {
			decoded, err := servers.DecodeMarks(encoded)
			if err != nil {
				shard.c.log.Error("cannot read another gateway's stale marks", "node", node, "error", err)
				continue
			}
			shard.heard.sinceStart[node] = true
			shard.heard.sinceTakeover[node] = true
			for _, g := range shard.groups {
				if len(decoded) > 0 {
					g.step(decoded)
				}
			}
		}
		for _, g := range shard.groups {
			g.updateSurroundings()
		}
	})
}

// voters returns the names of all nodes, including this one.
func (c *Controller) voters() []string {
	if c.cfg.Cluster == nil {
		return []string{c.cfg.Node.Name}
	}
	return c.cfg.Cluster.Voters
}

// findSurroundings returns what other groups and gateways mean for the group. It runs in the loop.
func (g *group) findSurroundings() (found servers.Surroundings) {
	heard := g.firstShard.heard
	for _, node := range g.c.voters() {
		if node != g.c.cfg.Node.Name && !heard.sinceTakeover[node] {
			found.Unheard = append(found.Unheard, node)
			found.HasStartedAlone = found.HasStartedAlone || !heard.sinceStart[node]
		}
	}
	found.MarkedElsewhere = map[int]*servers.Note{}
	for i, server := range g.Catalog()[0].Servers {
		for _, other := range g.c.groups {
			if why := other.marked[server.Address]; why != nil && other != g {
				found.MarkedElsewhere[i] = why
			}
		}
	}
	return found
}

// updateSurroundings tells the group's state machine if its surroundings have changed. It runs in the loop.
func (g *group) updateSurroundings() {
	now, was := g.findSurroundings(), g.surroundings
	isSame := slices.Equal(now.Unheard, was.Unheard) && now.HasStartedAlone == was.HasStartedAlone &&
		maps.EqualFunc(now.MarkedElsewhere, was.MarkedElsewhere, isSameNote)
	if !isSame {
		g.surroundings = now
		g.step(now)
	}
}

func isSameNote(a, b *servers.Note) bool { return a.Reason == b.Reason }

// noteMarks records which of the group's machines are stale, and reports whether that has changed. It runs in the loop.
func (g *group) noteMarks() (hasChanged bool) {
	marked := map[netip.Addr]*servers.Note{}
	for i, server := range g.Catalog()[0].Servers {
		if why := g.machine.Mark(i); why != nil {
			marked[server.Address] = why
		}
	}
	hasChanged = !maps.EqualFunc(marked, g.marked, isSameNote)
	g.marked = marked
	return hasChanged
}

// shareMarks passes a change of the group's marks on to the other groups with the same machines. It runs in the loop.
func (g *group) shareMarks() {
	if !g.noteMarks() {
		return
	}
	for _, other := range g.c.groups {
		other.updateSurroundings()
	}
}

// newMachine replaces the group's state machine, and returns its first effects. It runs in the loop.
func (g *group) newMachine(decisions servers.Decisions, start servers.Start) (effects []servers.Effect) {
	g.surroundings = g.findSurroundings()
	start.Surroundings = g.surroundings
	start.Gateway = g.c.cfg.Node.Name
	g.machine, effects = servers.New(g.Catalog(), decisions, start, time.Now())
	g.newest = g.machine.Decisions()
	g.counting = nil
	return effects
}

// keepBreak remembers that the watch of a passive gateway has broken. The active gateway may have died before it could see the
// same restart. It runs in the loop.
func (g *group) keepBreak(event servers.Event) {
	broken, isBreak := event.(servers.Disconnected)
	isSame := func(other servers.Disconnected) bool {
		return other.Service == broken.Service && other.Server == broken.Server
	}
	if isBreak && !slices.ContainsFunc(g.breaks, isSame) {
		g.breaks = append(g.breaks, broken)
		g.dropSettledBreaks()
	}
}

// dropSettledBreaks forgets the breaks for which the active gateway has already stopped trusting the server.
func (g *group) dropSettledBreaks() {
	g.breaks = slices.DeleteFunc(g.breaks, func(b servers.Disconnected) bool { return g.machine.MayLackData(b.Service, b.Server) })
}

// applyOwnWatch tells a state machine that has just got the lease what this gateway's watch has seen. It runs in the loop.
func (g *group) applyOwnWatch() {
	for _, broken := range g.breaks {
		g.step(broken)
	}
	g.breaks = nil
	for _, s := range g.catalog.Stateful() {
		for i := range s.Servers {
			g.step(servers.Watched{Service: s.Index, Server: i, IsOpen: g.services[s.Index].health.IsWatched(i)})
		}
	}
}
