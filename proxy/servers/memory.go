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

// Memory is the stored form of all decisions. A gateway passes it to its next daemon and to other gateways, whose
// configuration may differ. Recall matches servers by address and port, so a stale server stays stale even if it is renamed,
// or removed and added again.
type Memory struct {
	Groups []Decisions `json:"groups"`
	// Former contains stateful groups that have left the configuration, the newest first.
	Former []Decisions `json:"former,omitempty"`
	// Stale lists programs that may lack data. It is consulted for programs that are not in Groups, because they have left
	// the configuration.
	Stale []StaleProgram `json:"stale,omitempty"`
}

// StaleProgram is a program that may lack data, and why.
type StaleProgram struct {
	Location catalog.Location `json:"at"`
	Note
	History *History `json:"history,omitempty"`
}

// maxRemembered limits how many removed programs are remembered, both in Memory.Stale and in Memory.Former. A configuration
// cannot have more, so all programs that a single edit removes fit.
const maxRemembered = configs.MaxServers

// Encode returns the memory as one line of JSON.
func (m Memory) Encode() ([]byte, error) {
	b, err := json.Marshal(m)
	if err != nil {
		return nil, fmt.Errorf("encode decisions about servers: %w", err)
	}
	return b, nil
}

// Decode reads what Encode has written. Empty input gives an empty Memory. Decode fails on trailing data and on invalid
// decisions.
//
// Unknown fields are ignored, so that an older build can take over during a rolling upgrade. That build drops these fields at
// its next write. So the absence of any new field must be safe.
func Decode(b []byte) (m Memory, err error) {
	if len(b) > 0 {
		err = json.Unmarshal(b, &m)
	}
	for _, d := range slices.Concat(m.Groups, m.Former) {
		err = cmp.Or(err, d.check())
	}
	if err != nil {
		return Memory{}, fmt.Errorf("decode decisions about servers: %w", err)
	}
	return m, nil
}

// stalePrograms returns all programs that may lack data: first those in m.Groups, then m.Stale.
func (m Memory) stalePrograms() (all []StaleProgram) {
	for _, d := range m.Groups {
		for v, s := range d.Services {
			for i, at := range s.Programs {
				if why := d.whyMayLackData(v, i); why != nil {
					all = append(all, StaleProgram{at, *why, d.Servers[i].Programs[v].History})
				}
			}
		}
	}
	return append(all, m.Stale...)
}

// Outside returns what must be remembered about the servers and stateful groups that the given services no longer include.
// The result has only Former and Stale.
func (m Memory) Outside(services []*catalog.Service) Memory {
	var configured []catalog.Location
	for _, s := range services {
		configured = append(configured, s.ServerLocations()...)
	}
	stale := slices.DeleteFunc(m.stalePrograms(), func(p StaleProgram) bool { return slices.ContainsFunc(configured, p.Location.Overlaps) })
	former := slices.DeleteFunc(slices.Concat(m.Groups, m.Former), func(d Decisions) bool {
		hasLeft := func(s ServiceDecisions) bool { return s.Stateful && !slices.ContainsFunc(services, s.isSupersededBy) }
		return !slices.ContainsFunc(d.Services, hasLeft)
	})
	return Memory{Former: firstRemembered(former), Stale: stale[:min(len(stale), maxRemembered)]}
}

// GroupsWithoutData returns the groups that mirror no writes. Their decisions stay valid while another configuration is in
// use, because their servers cannot miss data.
func (m Memory) GroupsWithoutData() []Decisions {
	hasData := func(d Decisions) bool { return slices.ContainsFunc(d.Services, ServiceDecisions.mirrorsData) }
	return slices.DeleteFunc(slices.Clone(m.Groups), hasData)
}

// firstRemembered returns the first groups that have at most maxRemembered programs together.
func firstRemembered(groups []Decisions) []Decisions {
	programs := 0
	for i, d := range groups {
		programs += len(d.Services) * len(d.Servers)
		if programs > maxRemembered {
			return groups[:i]
		}
	}
	return groups
}

// isSupersededBy reports whether next inherits the decisions of the stateful service s. It must share a server with s, and
// either be stateful or listen at the same address. An unrelated stateless service with the same server does not inherit
// them.
func (s ServiceDecisions) isSupersededBy(next *catalog.Service) bool {
	isShared := func(at catalog.Location) bool { return slices.ContainsFunc(next.ServerLocations(), at.Overlaps) }
	return slices.ContainsFunc(s.Programs, isShared) && (next.Config.Stateful || s.Location.Overlaps(next.Location()))
}

// With returns m plus the former groups and the stale programs of other.
func (m Memory) With(other Memory) Memory {
	return Memory{Groups: m.Groups, Former: slices.Concat(m.Former, other.Former), Stale: slices.Concat(m.Stale, other.stalePrograms())}
}

// Recall returns the initial decisions for a group in the current configuration. Each service inherits the decisions of the
// most similar remembered service. A server is in sync only if it is in sync for all its stateful services.
func (m Memory) Recall(services catalog.Group, now time.Time) Decisions {
	d := newDecisions(services)
	var first *Decisions                                                                 // the remembered group that d continues
	for _, v := range slices.Concat(d.servicesThatAre(true), d.servicesThatAre(false)) { // stateful first: they set the primary
		former, exists := m.find(d.Services[v])
		if exists && first == nil {
			d.continueVersions(v, former)
			first = &former.group
		}
		if exists {
			d.inheritService(v, former)
		}
		for i, at := range d.Services[v].Programs {
			if k := former.indexOf(at); k >= 0 {
				d.inheritServer(v, i, former, k, now)
			} else {
				d.addServer(v, i, m.Stale, exists && d.Services[v].mirrorsData(), now)
			}
			d.inheritAdminState(v, i, former)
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

// lastInUse returns d.BeforeEdit, with d's version, if an edit has left all servers stale, and otherwise d. The older
// decisions are still valid, because no client could write without a server.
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
// again. Both must describe the same group. A cluster's voters can return such obsolete decisions, because they get no
// updates while a virtual IP has no stateful service.
func (d Decisions) Predate(other Decisions) bool {
	for v, s := range d.Services {
		if s.Conversions < other.Services[v].Conversions {
			return true
		}
	}
	return false
}

// formerService is a service in a Memory. The zero value has no servers.
type formerService struct {
	ServiceDecisions
	group Decisions
	index int
}

// find returns the remembered service whose decisions s inherits. It prefers m.Groups. It uses a service from m.Former that
// shares a server with s if the match in m.Groups shares none, or if s needs stateful decisions and that match is an
// unrelated stateless service.
func (m Memory) find(s ServiceDecisions) (best formerService, exists bool) {
	best, exists = findIn(m.Groups, s)
	left, _ := findIn(m.Former, s)
	isBystander := !best.Stateful && !s.Location.Overlaps(best.Location) // an unrelated service with the same server
	knowsMore := best.knows(s) == 0 || s.Stateful && left.Stateful && isBystander
	if left.knows(s) > 0 && knowsMore {
		return left, true
	}
	return best, exists
}

// findIn returns the service in groups that is most similar to s. On a tie, the first wins.
func findIn(groups []Decisions, s ServiceDecisions) (best formerService, exists bool) {
	bestScore := 0
	for _, group := range groups {
		if s.Stateful {
			group = group.lastInUse()
		}
		for v, each := range group.Services {
			former := formerService{each, group, v}
			if score := former.likenessTo(s); score > bestScore {
				best = former
				bestScore = score
			}
		}
	}
	return best, bestScore > 0
}

// knows returns how many of next's servers also belong to s.
func (s formerService) knows(next ServiceDecisions) int {
	return len(slices.DeleteFunc(slices.Clone(next.Programs), func(at catalog.Location) bool { return s.indexOf(at) < 0 }))
}

// likenessTo scores how similar s is to next (catalog.Likeness). If next is stateful, any related stateful service outranks
// all stateless services, because only a stateful service records which servers have the data.
func (s formerService) likenessTo(next ServiceDecisions) int {
	score := catalog.Likeness(next.Location, next.Programs, s.Location, func(at catalog.Location) bool { return s.indexOf(at) >= 0 })
	if score > 0 && next.Stateful && s.Stateful {
		score += catalog.MaxLikeness
	}
	return score
}

// indexOf returns the index of the server at a location, or -1. It matches by address, and then by host name, which only
// stateless servers have. Replicas (servers that share a host name) match only by address, because each address of that name
// is a different machine.
func (s formerService) indexOf(at catalog.Location) int {
	if i := slices.IndexFunc(s.Programs, at.Overlaps); i >= 0 || at.IsReplica() {
		return i
	}
	return slices.IndexFunc(s.Programs, at.HasNameOf)
}

// addServer decides about a program that is new to its service. It is stale if it was stale when it left the configuration, or
// if the service has already mirrored writes to other servers.
func (d *Decisions) addServer(v, i int, remembered []StaleProgram, hasMirrored bool, now time.Time) {
	isSame := func(p StaleProgram) bool { return p.Location.Overlaps(d.Services[v].Programs[i]) }
	if k := slices.IndexFunc(remembered, isSame); k >= 0 {
		d.Servers[i].Programs[v].History = remembered[k].History
		d.makeStale(v, i, &remembered[k].Note)
	} else if hasMirrored {
		d.makeStale(v, i, newNote("new in the configuration", now))
	}
}

// continueVersions copies the group-wide fields (ballot, version, connection table and primary) from the group of the service
// that service v continues.
func (d *Decisions) continueVersions(v int, former formerService) {
	d.Ballot = former.group.Ballot
	d.Number = former.group.Number
	if d.Services[v].Stateful && former.Stateful {
		d.Plane = former.group.Plane
	}
	d.Primary = slices.IndexFunc(d.Services[v].Programs, func(at catalog.Location) bool { return former.indexOf(at) == former.group.Primary })
}

func (d *Decisions) inheritService(v int, former formerService) {
	d.Services[v].Conversions = former.Conversions
	if d.Services[v].Stateful && !former.Stateful {
		d.Services[v].Conversions++
	}
	s := &d.Services[v]
	s.IsNew = s.Stateful && (former.IsNew || !former.Stateful)
	s.Frozen = former.Frozen
	s.FreezeLimit = former.FreezeLimit
	s.FreezeID = former.FreezeID
	s.HasFreezeExpired = former.HasFreezeExpired
	knowsAllServers := former.knows(*s) == len(s.Programs)
	s.HasAgreed = former.HasAgreed && knowsAllServers
	s.LastDifference = former.LastDifference
	if keepsServers := former.knows(*s) == len(former.Programs); keepsServers && s.Rules == former.Rules {
		s.UnprotectedSince = former.UnprotectedSince
	}
	s.PartialWriteAt = former.PartialWriteAt
	s.Intents = former.Intents
	s.HasUploads = former.HasUploads && former.knows(*s) > 0
}

// inheritServer copies the decisions about the former service's server k to server i. If the service has only now begun to
// mirror writes, all servers but the former primary become stale.
func (d *Decisions) inheritServer(v, i int, former formerService, k int, now time.Time) {
	s, was := &d.Servers[i], former.group.Servers[k]
	s.Programs[v] = was.Programs[former.index]
	s.Programs[v].Stale = nil
	isStateful := d.Services[v].Stateful
	beginsToMirror := d.Services[v].mirrorsData() && !former.mirrorsData()
	switch {
	case isStateful && former.Stateful:
		d.makeStale(v, i, was.Stale)
		if s.Stale == nil {
			s.Diverged = cmp.Or(s.Diverged, was.Diverged)
			s.Missed = cmp.Or(s.Missed, was.Missed)
		}
	case isStateful && k != former.group.Primary:
		d.makeStale(v, i, newNote("it may have missed writes while the service was not stateful", now))
	case beginsToMirror && k != former.group.Primary:
		d.makeStale(v, i, newNote("with one leg, each upload has reached only one server, so merge the files of all servers", now))
	case beginsToMirror && !isStateful && len(former.Programs) > 1:
		s.Programs[v].Loss = newNote("with one leg, other servers may have got uploads that it lacks", now)
		fallthrough
	default:
		d.makeStale(v, i, former.group.whyMayLackData(former.index, k))
	}
}

// indexForAdminState returns the index of the former server whose admin state the server at `at` inherits, or -1. Unlike
// indexOf, it prefers the host name to the address. next is the service that `at` belongs to.
func (s formerService) indexForAdminState(at catalog.Location, next ServiceDecisions) int {
	named := slices.IndexFunc(s.Programs, at.HasNameOf)
	if named < 0 {
		return s.indexOf(at)
	}
	if !at.IsReplica() { // two host names may have swapped their addresses
		return named
	}
	// Another gateway may have assigned the name's addresses to the replicas in another order. So the state follows the
	// address, as long as that address is still in use.
	if s.indexOf(at) >= 0 || slices.ContainsFunc(next.Programs, s.Programs[named].Overlaps) {
		return s.indexOf(at)
	}
	return named
}

// inheritAdminState carries over the states of server i that only an operator clears: drain, maint, and the wait of `rejoin:
// manual`.
func (d *Decisions) inheritAdminState(v, i int, former formerService) {
	k := former.indexForAdminState(d.Services[v].Programs[i], d.Services[v])
	if k < 0 {
		return
	}
	s, was := &d.Servers[i], former.group.Servers[k]
	s.AdminState = cmp.Or(s.AdminState, was.AdminState)
	s.Programs[v].AdminState = was.Programs[former.index].AdminState
	s.Programs[v].Waits = was.Programs[former.index].Waits
}

// replacePrimary chooses a new primary after an edit has removed the primary or made it stale. Backups that may lack data are
// made stale first, because only an operator may promote such a server.
func (d *Decisions) replacePrimary() {
	d.Primary = None
	for _, v := range d.servicesThatAre(true) {
		for i, s := range d.Servers {
			d.makeStale(v, i, d.whyMayLackData(v, i))
			if since := s.Programs[v].AwaySince; !since.IsZero() && !s.Programs[v].IsPrecaution {
				d.makeStale(v, i, newNote("it was away when the primary left the configuration", since.Time))
			}
		}
	}
	d.Primary = max(0, slices.IndexFunc(d.Servers, func(s ServerDecisions) bool { return s.Stale == nil }))
}

// Marks returns the marks in m.Groups.
func (m Memory) Marks() (all Marks) {
	for _, d := range m.Groups {
		for i, server := range d.Servers {
			for v, p := range server.Programs {
				if p.History != nil {
					all = append(all, Mark{d.Services[v].Programs[i], *p.History})
				}
			}
		}
	}
	return all
}
