package servers

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"sttcp/configs"
	"sttcp/proxy/types/catalog"
)

// PersistentState is the stored form of all decisions. A gateway passes it to its next daemon and to other gateways, whose
// configuration may differ. Restore matches servers by address and port, so a stale server stays stale even if it is renamed,
// or removed and added again.
type PersistentState struct {
	Groups []Decisions `json:"groups"`
	// Prev contains stateful groups that were removed from the configuration, newest first.
	Prev []Decisions `json:"former,omitempty"`
	// Stale lists programs that may be missing data. It is consulted for programs that are not in Groups, because they were
	// removed from the configuration.
	Stale []StaleProgram `json:"stale,omitempty"`
}

// StaleProgram is a program that may be missing data, with the reason.
type StaleProgram struct {
	Location catalog.Endpoints `json:"at"`
	TimedReason
	History *MissedWriteHistory `json:"history,omitempty"`
}

// maxRemembered limits how many removed programs are remembered, both in PersistentState.Stale and in PersistentState.Prev. A
// configuration cannot have more, so all programs that a single edit removes fit.
const maxRemembered = configs.MaxServers

// Encode returns the state as one line of JSON.
func (ps PersistentState) Encode() ([]byte, error) {
	b, err := json.Marshal(ps)
	if err != nil {
		return nil, fmt.Errorf("encode decisions about servers: %w", err)
	}
	return b, nil
}

// Decode decodes the output of Encode. Empty input yields an empty PersistentState. Decode fails on trailing data and on
// invalid decisions.
//
// Unknown fields are ignored, so that an older build can take over during a rolling upgrade. That build drops these fields at
// its next write, so it must always be safe for a new field to be absent.
func Decode(b []byte) (m PersistentState, err error) {
	if len(b) > 0 {
		err = json.Unmarshal(b, &m)
	}
	for _, d := range slices.Concat(m.Groups, m.Prev) {
		err = cmp.Or(err, d.check())
	}
	if err != nil {
		return PersistentState{}, fmt.Errorf("decode decisions about servers: %w", err)
	}
	return m, nil
}

// stalePrograms returns all programs that may be missing data: first those in ps.Groups, then ps.Stale.
func (ps PersistentState) stalePrograms() (all []StaleProgram) {
	for _, d := range ps.Groups {
		for svc, s := range d.Services {
			for srv, at := range s.Programs {
				if why := d.whyMayLackData(svc, srv); why != nil {
					all = append(all, StaleProgram{at, *why, d.Servers[srv].Programs[svc].History})
				}
			}
		}
	}
	return append(all, ps.Stale...)
}

// Outside returns what must be remembered about the servers and stateful groups that the given services no longer include.
// The result has only Prev and Stale.
func (ps PersistentState) Outside(services []*catalog.Service) PersistentState {
	var configured []catalog.Endpoints
	for _, s := range services {
		configured = append(configured, s.ServerLocations()...)
	}
	stale := slices.DeleteFunc(ps.stalePrograms(), func(p StaleProgram) bool { return slices.ContainsFunc(configured, p.Location.Overlaps) })
	prev := slices.DeleteFunc(slices.Concat(ps.Groups, ps.Prev), func(d Decisions) bool {
		hasLeft := func(s ServiceDecisions) bool { return s.Stateful && !slices.ContainsFunc(services, s.isSupersededBy) }
		return !slices.ContainsFunc(d.Services, hasLeft)
	})
	return PersistentState{Prev: firstRemembered(prev), Stale: stale[:min(len(stale), maxRemembered)]}
}

// StatelessGroups returns the groups that mirror no writes. Their decisions stay valid while another configuration is in
// use, because their servers cannot miss data.
func (ps PersistentState) StatelessGroups() []Decisions {
	hasData := func(d Decisions) bool { return slices.ContainsFunc(d.Services, ServiceDecisions.mirrorsData) }
	return slices.DeleteFunc(slices.Clone(ps.Groups), hasData)
}

// firstRemembered returns the longest prefix of groups that has at most maxRemembered programs in total.
func firstRemembered(groups []Decisions) []Decisions {
	programs := 0
	for srv, d := range groups {
		programs += len(d.Services) * len(d.Servers)
		if programs > maxRemembered {
			return groups[:srv]
		}
	}
	return groups
}

// isSupersededBy reports whether next inherits the decisions of the stateful service s. It must share a server with s, and
// either be stateful or listen at the same address. An unrelated stateless service with the same server does not inherit
// them.
func (s ServiceDecisions) isSupersededBy(next *catalog.Service) bool {
	isShared := func(at catalog.Endpoints) bool { return slices.ContainsFunc(next.ServerLocations(), at.Overlaps) }
	return slices.ContainsFunc(s.Programs, isShared) && (next.Config.Stateful || s.Location.Overlaps(next.Location()))
}

// With returns ps plus the removed groups and the stale programs of other.
func (ps PersistentState) With(other PersistentState) PersistentState {
	return PersistentState{Groups: ps.Groups, Prev: slices.Concat(ps.Prev, other.Prev), Stale: slices.Concat(ps.Stale, other.stalePrograms())}
}

// Restore returns the initial decisions for a group in the current configuration. Each service inherits the decisions of the
// most similar remembered service. A server is in sync only if it is in sync for all its stateful services.
func (ps PersistentState) Restore(services catalog.Group, now time.Time) Decisions {
	d := newDecisions(services)
	var first *Decisions                                                                   // the remembered group that d continues
	for _, svc := range slices.Concat(d.servicesThatAre(true), d.servicesThatAre(false)) { // stateful first: they set the primary
		prev, exists := ps.find(d.Services[svc])
		if exists && first == nil {
			d.continueVersions(svc, prev)
			first = &prev.group
		}
		if exists {
			d.inheritService(svc, prev)
		}
		for srv, at := range d.Services[svc].Programs {
			if k := prev.indexOf(at); k >= 0 {
				d.inheritServer(svc, srv, prev, k, now)
			} else {
				d.addServer(svc, srv, ps.Stale, exists && d.Services[svc].mirrorsData(), now)
			}
			d.inheritAdminState(svc, srv, prev)
		}
		if config := services[svc].Config; config.KeepsData && !config.Stateful {
			d.Services[svc].HasUploads = true // any SSH command may change the files, so a server that is added later needs a copy
		}
	}
	if d.Primary == None || d.Servers[d.Primary].Stale != nil {
		d.replacePrimary()
	}
	if d.Servers[d.Primary].Stale != nil {
		d.BeforeEdit = first
	}
	return d
}

// lastInUse returns d.BeforeEdit, with d's version, if an edit left all servers stale, and d otherwise. The older decisions are
// still valid, because no client could write without a server.
func (d Decisions) lastInUse() Decisions {
	if d.BeforeEdit == nil {
		return d
	}
	before := *d.BeforeEdit
	before.Ballot = d.Ballot
	before.Number = d.Number
	return before
}

// Predate reports whether d is obsolete because, according to other, a service has since been stateless and become stateful
// again. Both must describe the same group. A cluster's voters can return such obsolete decisions, because they receive no
// updates while a virtual IP has no stateful service.
func (d Decisions) Predate(other Decisions) bool {
	for svc, s := range d.Services {
		if s.Conversions < other.Services[svc].Conversions {
			return true
		}
	}
	return false
}

// storedService is a service in a PersistentState. The zero value has no servers.
type storedService struct {
	ServiceDecisions
	group Decisions
	index int
}

// find returns the remembered service whose decisions s inherits. It prefers ps.Groups. It uses a service from ps.Prev that
// shares a server with s if the match in ps.Groups shares none, or if s needs stateful decisions and that match is an unrelated
// stateless service.
func (ps PersistentState) find(s ServiceDecisions) (best storedService, exists bool) {
	if same, isUnchanged := ps.findUnchanged(s); isUnchanged {
		return same, true
	}
	best, exists = findIn(ps.Groups, s)
	left, _ := findIn(ps.Prev, s)
	isBystander := !best.Stateful && !s.Location.Overlaps(best.Location) // an unrelated service with the same server
	knowsMore := best.knows(s) == 0 || s.Stateful && left.Stateful && isBystander
	if left.knows(s) > 0 && knowsMore {
		return left, true
	}
	return best, exists
}

// findUnchanged returns the stored form of a stateless service that no edit has touched. It is a shortcut for a standby, which restores
// all services at each decision of the active gateway, and could not score a thousand services against each other so often.
func (ps PersistentState) findUnchanged(s ServiceDecisions) (same storedService, exists bool) {
	if s.Stateful {
		return same, false
	}
	for i := range ps.Groups {
		group := &ps.Groups[i]
		for svc := range group.Services {
			if each := &group.Services[svc]; each.Location.Equal(s.Location) {
				return storedService{*each, *group, svc}, slices.EqualFunc(each.Programs, s.Programs, catalog.Endpoints.Equal)
			}
		}
	}
	return same, false
}

// findIn returns the service in groups that is most similar to s. On a tie, the first wins.
func findIn(groups []Decisions, s ServiceDecisions) (best storedService, exists bool) {
	bestScore := 0
	for _, group := range groups {
		if s.Stateful {
			group = group.lastInUse()
		}
		for svc, each := range group.Services {
			prev := storedService{each, group, svc}
			if score := prev.similarityTo(s); score > bestScore {
				best = prev
				bestScore = score
			}
		}
	}
	return best, bestScore > 0
}

// knows returns how many of next's servers also belong to s.
func (s storedService) knows(next ServiceDecisions) int {
	return len(slices.DeleteFunc(slices.Clone(next.Programs), func(at catalog.Endpoints) bool { return s.indexOf(at) < 0 }))
}

// similarityTo scores how similar s is to next (catalog.Similarity). If next is stateful, any related stateful service outranks
// all stateless services, because only a stateful service records which servers have the data.
func (s storedService) similarityTo(next ServiceDecisions) int {
	score := catalog.Similarity(next.Location, next.Programs, s.Location, func(at catalog.Endpoints) bool { return s.indexOf(at) >= 0 })
	if score > 0 && next.Stateful && s.Stateful {
		score += catalog.MaxSimilarity
	}
	return score
}

// indexOf returns the index of the server at a location, or -1. It matches by address, and then by host name, which only
// stateless servers have. Replicas (servers that share a host name) match only by address, because each address of that name
// is a different machine.
func (s storedService) indexOf(at catalog.Endpoints) int {
	if srv := slices.IndexFunc(s.Programs, at.Overlaps); srv >= 0 || at.IsReplica() {
		return srv
	}
	return slices.IndexFunc(s.Programs, at.HasNameOf)
}

// addServer sets the initial state of a program that is new to its service. It is stale if it was stale when it left the
// configuration, or if the service has already mirrored writes to other servers.
func (d *Decisions) addServer(svc, srv int, remembered []StaleProgram, hasMirrored bool, now time.Time) {
	isSame := func(p StaleProgram) bool { return p.Location.Overlaps(d.Services[svc].Programs[srv]) }
	if k := slices.IndexFunc(remembered, isSame); k >= 0 {
		d.Servers[srv].Programs[svc].History = remembered[k].History
		d.makeStale(svc, srv, &remembered[k].TimedReason)
	} else if hasMirrored {
		d.makeStale(svc, srv, newTimedReason("new in the configuration", now))
	}
}

// continueVersions copies the group-wide fields (ballot, version, connection table and primary) from the group of the service
// that service svc continues.
func (d *Decisions) continueVersions(svc int, prev storedService) {
	d.Ballot = prev.group.Ballot
	d.Number = prev.group.Number
	if d.Services[svc].Stateful && prev.Stateful {
		d.Plane = prev.group.Plane
	}
	d.Primary = slices.IndexFunc(d.Services[svc].Programs, func(at catalog.Endpoints) bool { return prev.indexOf(at) == prev.group.Primary })
}

func (d *Decisions) inheritService(svc int, prev storedService) {
	d.Services[svc].Conversions = prev.Conversions
	if d.Services[svc].Stateful && !prev.Stateful {
		d.Services[svc].Conversions++
	}
	s := &d.Services[svc]
	s.IsNew = s.Stateful && (prev.IsNew || !prev.Stateful)
	s.Frozen = prev.Frozen
	s.FreezeLimit = prev.FreezeLimit
	s.FreezeID = prev.FreezeID
	s.HasFreezeExpired = prev.HasFreezeExpired
	knowsAllServers := prev.knows(*s) == len(s.Programs)
	s.HasAgreed = prev.HasAgreed && knowsAllServers
	s.LastDifference = prev.LastDifference
	if keepsServers := prev.knows(*s) == len(prev.Programs); keepsServers && s.Rules == prev.Rules {
		s.UnprotectedSince = prev.UnprotectedSince
	}
	s.PartialWriteAt = prev.PartialWriteAt
	s.Intents = prev.Intents
	s.HasUploads = prev.HasUploads && prev.knows(*s) > 0
}

// inheritServer copies the decisions about the previous service's server k to server srv. If the service has only now begun to
// mirror writes, all servers but the previous primary become stale.
func (d *Decisions) inheritServer(svc, srv int, prev storedService, k int, now time.Time) {
	s, was := &d.Servers[srv], prev.group.Servers[k]
	s.Programs[svc] = was.Programs[prev.index]
	s.Programs[svc].Stale = nil
	isStateful := d.Services[svc].Stateful
	beginsToMirror := d.Services[svc].mirrorsData() && !prev.mirrorsData()
	switch {
	case isStateful && prev.Stateful:
		d.makeStale(svc, srv, was.Stale)
		if s.Stale == nil {
			s.Diverged = cmp.Or(s.Diverged, was.Diverged)
			s.Missed = cmp.Or(s.Missed, was.Missed)
		}
	case isStateful && k != prev.group.Primary:
		d.makeStale(svc, srv, newTimedReason("it may have missed writes while the service was not stateful", now))
	case beginsToMirror && k != prev.group.Primary:
		d.makeStale(svc, srv, newTimedReason("with one leg, each upload has reached only one server, so merge the files of all servers", now))
	case beginsToMirror && !isStateful && len(prev.Programs) > 1:
		s.Programs[svc].Loss = newTimedReason("with one leg, other servers may have received uploads that it is missing", now)
		fallthrough
	default:
		d.makeStale(svc, srv, prev.group.whyMayLackData(prev.index, k))
	}
}

// indexForAdminState returns the index of the previous server whose admin state the server at `at` inherits, or -1. Unlike
// indexOf, it prefers the host name to the address. next is the service that `at` belongs to.
func (s storedService) indexForAdminState(at catalog.Endpoints, next ServiceDecisions) int {
	named := slices.IndexFunc(s.Programs, at.HasNameOf)
	if named < 0 {
		return s.indexOf(at)
	}
	if !at.IsReplica() { // two host names may have swapped their addresses
		return named
	}
	// Another gateway may have assigned the name's addresses to the replicas in a different order. The state therefore follows the
	// address, as long as that address is still in use.
	if s.indexOf(at) >= 0 || slices.ContainsFunc(next.Programs, s.Programs[named].Overlaps) {
		return s.indexOf(at)
	}
	return named
}

// inheritAdminState carries over the states of server srv that only an operator clears: drain, maint, and the wait of `rejoin:
// manual`.
func (d *Decisions) inheritAdminState(svc, srv int, prev storedService) {
	k := prev.indexForAdminState(d.Services[svc].Programs[srv], d.Services[svc])
	if k < 0 {
		return
	}
	s, was := &d.Servers[srv], prev.group.Servers[k]
	s.AdminState = cmp.Or(s.AdminState, was.AdminState)
	s.Programs[svc].AdminState = was.Programs[prev.index].AdminState
	s.Programs[svc].Waits = was.Programs[prev.index].Waits
}

// replacePrimary chooses a new primary after an edit has removed the primary or made it stale. Backups that may be missing data
// are made stale first, because only an operator may promote such a server.
func (d *Decisions) replacePrimary() {
	d.Primary = None
	for _, svc := range d.servicesThatAre(true) {
		for srv, s := range d.Servers {
			d.makeStale(svc, srv, d.whyMayLackData(svc, srv))
			if since := s.Programs[svc].AwaySince; !since.IsZero() && !s.Programs[svc].IsPrecaution {
				d.makeStale(svc, srv, newTimedReason("it was away when the primary was removed from the configuration", since.Time))
			}
		}
	}
	d.Primary = max(0, slices.IndexFunc(d.Servers, func(s ServerDecisions) bool { return s.Stale == nil }))
}

// Marks returns the marks in ps.Groups.
func (ps PersistentState) Marks() (all StaleMarks) {
	for _, d := range ps.Groups {
		for srv, server := range d.Servers {
			for svc, p := range server.Programs {
				if p.History != nil {
					all = append(all, StaleMark{d.Services[svc].Programs[srv], *p.History})
				}
			}
		}
	}
	return all
}
