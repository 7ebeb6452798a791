package controller

import (
	"maps"
	"net/netip"
	"slices"

	"sttcp/configs"
	"sttcp/proxy/servers"
)

// markBoard is where the groups of a gateway see each other's stale marks. The loop owns it.
type markBoard struct {
	groups []*surroundings
}

// surroundings tells a group's state machine what other groups and gateways mean for it. The methods run in the loop.
type surroundings struct {
	services serviceList // of the group
	events   *events
	board    *markBoard
	node     string // this gateway's name
	voters   []string
	heard    *hearing

	hasMachine bool
	known      servers.Surroundings         // as the machine has them
	marked     map[netip.Addr]*servers.Note // see noteMarks
}

// votersOf returns the names of all nodes, including this one.
func votersOf(cfg *configs.Config) []string {
	if cfg.Cluster == nil {
		return []string{cfg.Node.Name}
	}
	return cfg.Cluster.Voters
}

// introduce adds the surroundings to what a new state machine starts with.
func (su *surroundings) introduce(start *servers.Start) {
	su.known = su.find()
	su.hasMachine = true
	start.Surroundings = su.known
	start.Gateway = su.node
}

// find returns the surroundings as they are now.
func (su *surroundings) find() (found servers.Surroundings) {
	for _, node := range su.voters {
		if node != su.node && !su.heard.nodes[node] {
			found.Unheard = append(found.Unheard, node)
		}
	}
	hasStayed := su.hasMachine && !su.known.MayHaveBeenAway && !su.missesServer()
	found.MayHaveBeenAway = len(found.Unheard) > 0 && !hasStayed
	found.MarkedElsewhere = map[int]*servers.Note{}
	for i, server := range su.services[0].Latest().Servers {
		for _, other := range su.board.groups {
			if why := other.marked[server.Address]; why != nil && other != su {
				found.MarkedElsewhere[i] = why
			}
		}
	}
	return found
}

// missesServer reports whether a server of FTP or SSH fails this gateway's checks.
func (su *surroundings) missesServer() bool {
	for _, s := range su.services {
		for i := range s.Servers {
			if s.Config.Does().MirrorsFiles && s.health.IsDown(i) {
				return true
			}
		}
	}
	return false
}

// update tells the group's state machine if its surroundings have changed.
func (su *surroundings) update() {
	now, was := su.find(), su.known
	isSame := slices.Equal(now.Unheard, was.Unheard) && now.MayHaveBeenAway == was.MayHaveBeenAway &&
		maps.EqualFunc(now.MarkedElsewhere, was.MarkedElsewhere, isSameNote)
	if !isSame {
		su.known = now
		su.events.step(now)
	}
}

func isSameNote(a, b *servers.Note) bool { return a.Reason == b.Reason }

// noteMarks records which of the group's machines are stale, and reports whether that has changed.
func (su *surroundings) noteMarks(machine *servers.Group) (hasChanged bool) {
	marked := map[netip.Addr]*servers.Note{}
	for i, server := range su.services[0].Latest().Servers {
		if why := machine.Mark(i); why != nil {
			marked[server.Address] = why
		}
	}
	hasChanged = !maps.EqualFunc(marked, su.marked, isSameNote)
	su.marked = marked
	return hasChanged
}

// shareMarks passes a change of the group's marks on to the other groups with the same machines.
func (su *surroundings) shareMarks(machine *servers.Group) {
	if !su.noteMarks(machine) {
		return
	}
	for _, other := range su.board.groups {
		other.update()
	}
}
