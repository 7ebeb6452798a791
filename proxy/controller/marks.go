package controller

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"sttcp/proxy/servers"
)

// This file carries the stale marks to other groups and gateways, and keeps what a standby learns about restarts.

// hearing records what a gateway hears of the other nodes of a shard. The loop owns it.
type hearing struct {
	nodes map[string]bool // those that it hears now, by name
	// Another gateway has been serving from servedSince to servedUntil. servedUntil is zero while it still is.
	servedSince, servedUntil time.Time
}

// noteServing records whether another gateway serves now.
func (h *hearing) noteServing(isServing bool) {
	wasServing := !h.servedSince.IsZero() && h.servedUntil.IsZero()
	switch {
	case isServing && !wasServing:
		h.servedSince, h.servedUntil = time.Now(), time.Time{}
	case !isServing && wasServing:
		h.servedUntil = time.Now()
	}
}

// noticeTime is ample for a serving gateway to notice a restart, and to tell the standbys, and for these to notice its own death.
const noticeTime = 5 * time.Second

// wasServedAfter reports whether another gateway has served for long enough after a time to know of any restart until then.
func (h *hearing) wasServedAfter(t time.Time) bool {
	until := cmp.Or(h.servedUntil, time.Now())
	return !h.servedSince.IsZero() && until.Sub(t) > noticeTime && until.Sub(h.servedSince) > noticeTime
}

// Marks returns the stale marks of FTP and SSH, for Meet on the other gateways. The caller must not change them.
func (shard *Shard) Marks() []byte { return shard.decisions.Load().marks() }

// Meet unites this gateway's stale marks with those of all nodes that it hears now, which are listed by name. A witness has none.
// isServedElsewhere means that one of them is the active gateway.
func (shard *Shard) Meet(marks map[string][]byte, isServedElsewhere bool) {
	shard.c.loop.post(func() {
		shard.heard.noteServing(isServedElsewhere)
		shard.heard.nodes = map[string]bool{}
		for node, encoded := range marks {
			decoded, err := servers.DecodeMarks(encoded)
			if err != nil {
				shard.c.log.Error("cannot read another gateway's stale marks", "node", node, "error", err)
				continue
			}
			shard.heard.nodes[node] = true
			for _, g := range shard.groups {
				if len(decoded) > 0 {
					g.step(decoded)
				}
			}
		}
		for _, g := range shard.groups {
			g.updateSurroundings()
			g.dropSettledBreaks()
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
	for _, node := range g.c.voters() {
		if node != g.c.cfg.Node.Name && !g.firstShard.heard.nodes[node] {
			found.Unheard = append(found.Unheard, node)
		}
	}
	hasStayed := g.machine != nil && !g.surroundings.MayHaveBeenAway && !g.missesServer()
	found.MayHaveBeenAway = len(found.Unheard) > 0 && !hasStayed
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

// missesServer reports whether a server of FTP or SSH fails this gateway's checks.
func (g *group) missesServer() bool {
	for _, s := range g.catalog {
		for i := range s.Servers {
			if s.Config.Does().MirrorsFiles && g.services[s.Index].health.IsDown(i) {
				return true
			}
		}
	}
	return false
}

// updateSurroundings tells the group's state machine if its surroundings have changed. It runs in the loop.
func (g *group) updateSurroundings() {
	now, was := g.findSurroundings(), g.surroundings
	isSame := slices.Equal(now.Unheard, was.Unheard) && now.MayHaveBeenAway == was.MayHaveBeenAway &&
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
//
// A new machine reports each server that is not up as a change. These effects are left out, and the caller calls logStates.
func (g *group) newMachine(decisions servers.Decisions, start servers.Start) (effects []servers.Effect) {
	g.surroundings = g.findSurroundings()
	start.Surroundings = g.surroundings
	start.Gateway = g.c.cfg.Node.Name
	g.machine, effects = servers.New(g.Catalog(), decisions, start, time.Now())
	g.newest = g.machine.Decisions()
	g.counting = nil
	return slices.DeleteFunc(effects, func(e servers.Effect) bool {
		_, isChange := e.(servers.StateChanged)
		return isChange
	})
}

// keptBreak is a break of a passive gateway's watch.
type keptBreak struct {
	servers.Disconnected           // the first break of this program's chain
	lastAt               time.Time // when the latest break was noticed
}

// keepBreak remembers that the watch of a passive gateway has broken. The active gateway may have died before it could see the
// same restart. It runs in the loop.
func (g *group) keepBreak(event servers.Event) {
	broken, isBreak := event.(servers.Disconnected)
	if !isBreak {
		return
	}
	g.dropSettledBreaks()
	isSame := func(b keptBreak) bool { return b.Service == broken.Service && b.Server == broken.Server }
	if i := slices.IndexFunc(g.breaks, isSame); i >= 0 {
		g.breaks[i].lastAt = time.Now()
	} else if !g.machine.MayLackData(broken.Service, broken.Server) {
		g.breaks = append(g.breaks, keptBreak{broken, time.Now()})
	}
}

// dropSettledBreaks forgets the breaks about which the active gateway has decided.
func (g *group) dropSettledBreaks() {
	g.breaks = slices.DeleteFunc(g.breaks, func(b keptBreak) bool {
		return g.machine.MayLackData(b.Service, b.Server) || g.firstShard.heard.wasServedAfter(b.lastAt)
	})
}

// applyOwnWatch tells a state machine that has just got the lease what this gateway's watch has seen. It runs in the loop.
func (g *group) applyOwnWatch() {
	g.dropSettledBreaks()
	for _, broken := range g.breaks {
		g.step(broken.Disconnected)
	}
	g.breaks = nil
	for _, s := range g.catalog.Stateful() {
		for i := range s.Servers {
			g.step(servers.Watched{Service: s.Index, Server: i, IsOpen: g.services[s.Index].health.IsWatched(i)})
		}
	}
}
