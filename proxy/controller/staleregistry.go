package controller

import (
	"maps"
	"net/netip"
	"slices"

	"sttcp/configs"
	"sttcp/proxy/servers"
)

// staleRegistry is where the groups of a gateway see each other's stale marks. The loop owns it.
type staleRegistry struct {
	groups []*externalState
}

// externalState passes to a group's state machine the facts that come from other groups and gateways. The methods run in the loop.
type externalState struct {
	services      serviceList // of the group
	events        *eventSender
	staleRegistry *staleRegistry
	node          string // this gateway's name
	voters        []string
	heard         *peerLiveness

	hasMachine bool
	known      servers.ExternalState               // the state that the machine last received
	marked     map[netip.Addr]*servers.TimedReason // see recordMarks
}

// votersOf returns the names of all nodes, including this one.
func votersOf(cfg *configs.Config) []string {
	if cfg.Cluster == nil {
		return []string{cfg.Node.Name}
	}
	return cfg.Cluster.Voters
}

// addTo adds the external state to what a new state machine starts with.
func (su *externalState) addTo(start *servers.StartupState) {
	su.known = su.find()
	su.hasMachine = true
	start.ExternalState = su.known
	start.Gateway = su.node
}

// find returns the current external state.
func (su *externalState) find() (found servers.ExternalState) {
	for _, node := range su.voters {
		if node != su.node && !su.heard.nodes[node] {
			found.Unheard = append(found.Unheard, node)
		}
	}
	hasStayed := su.hasMachine && !su.known.MayHaveBeenAway && !su.missesServer()
	found.MayHaveBeenAway = len(found.Unheard) > 0 && !hasStayed
	found.MarkedElsewhere = map[int]*servers.TimedReason{}
	for i, server := range su.services[0].Latest().Servers {
		for _, other := range su.staleRegistry.groups {
			if why := other.marked[server.Address]; why != nil && other != su {
				found.MarkedElsewhere[i] = why
			}
		}
	}
	return found
}

// dependsOn reports whether the health of a service's servers affects the external state; see missesServer.
func (su *externalState) dependsOn(s *service) bool {
	return len(su.known.Unheard) > 0 && s.Config.Traits().MirrorsFiles
}

// missesServer reports whether an FTP or SSH server fails this gateway's checks.
func (su *externalState) missesServer() bool {
	for _, s := range su.services {
		for i := range s.Servers {
			if s.Config.Traits().MirrorsFiles && s.health.IsDown(i) {
				return true
			}
		}
	}
	return false
}

// update tells the group's state machine if its external state has changed.
func (su *externalState) update() {
	now, was := su.find(), su.known
	isSame := slices.Equal(now.Unheard, was.Unheard) && now.MayHaveBeenAway == was.MayHaveBeenAway &&
		maps.EqualFunc(now.MarkedElsewhere, was.MarkedElsewhere, isSameReason)
	if !isSame {
		su.known = now
		su.events.step(now)
	}
}

func isSameReason(a, b *servers.TimedReason) bool { return a.Reason == b.Reason }

// recordMarks records which of the group's machines are stale, and reports whether that has changed.
func (su *externalState) recordMarks(machine *servers.Group) (hasChanged bool) {
	marked := map[netip.Addr]*servers.TimedReason{}
	for i, server := range su.services[0].Latest().Servers {
		if why := machine.Mark(i); why != nil {
			marked[server.Address] = why
		}
	}
	hasChanged = !maps.EqualFunc(marked, su.marked, isSameReason)
	su.marked = marked
	return hasChanged
}

// shareMarks passes a change of the group's marks on to the other groups with the same machines.
func (su *externalState) shareMarks(machine *servers.Group) {
	if !su.recordMarks(machine) {
		return
	}
	for _, other := range su.staleRegistry.groups {
		other.update()
	}
}
