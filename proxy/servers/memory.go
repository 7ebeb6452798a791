package servers

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"sttcp/configs"
	"sttcp/proxy/catalog"
)

// Memory is what a gateway passes on about servers, to its next daemon and to other gateways. These may have another
// configuration. Data belong to a machine, so Recall finds each server by its address and port.
type Memory struct {
	Groups []Decisions `json:"groups"`
	// Former contains stateful groups that have left the configuration, the newest first.
	Former []Decisions `json:"former,omitempty"`
	// Stale contains programs that may lack data. It counts for those that Groups lacks, because they have left the configuration.
	Stale []StaleProgram `json:"stale,omitempty"`
}

// StaleProgram is a program that may lack data, and why.
type StaleProgram struct {
	Location catalog.Location `json:"at"`
	Note
}

// maxRemembered limits the stale programs that Outside returns, and the programs of its groups. So one edit cannot remove more.
const maxRemembered = configs.MaxServers

// Encode returns the memory as one line of JSON.
func (m Memory) Encode() ([]byte, error) {
	b, err := json.Marshal(m)
	if err != nil {
		return nil, fmt.Errorf("encode decisions about servers: %w", err)
	}
	return b, nil
}

// Decode reads what Encode has written. Empty input contains nothing. It fails if other data follow, or if the decisions
// are not valid.
//
// It skips the fields of a later build, so that this one can take over during a rolling upgrade. Its next version lacks them.
// So a new field must be of a kind that a gateway can do without, and its absence must be safe.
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

// stalePrograms returns all programs that may lack data, those of the groups first.
func (m Memory) stalePrograms() (all []StaleProgram) {
	for _, d := range m.Groups {
		for v, s := range d.Services {
			for i, at := range s.Programs {
				if why := d.whyMayLackData(v, i); why != nil {
					all = append(all, StaleProgram{at, *why})
				}
			}
		}
	}
	return append(all, m.Stale...)
}

// Outside returns the part of the memory that concerns none of some services. It has no Groups.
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

// GroupsWithoutData returns the groups whose servers miss nothing while another configuration lacks them.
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

// isSupersededBy reports whether a service takes over what is known about this stateful one. A stateless service that merely
// leads to the same program does not.
func (s ServiceDecisions) isSupersededBy(next *catalog.Service) bool {
	isShared := func(at catalog.Location) bool { return slices.ContainsFunc(next.ServerLocations(), at.Overlaps) }
	return slices.ContainsFunc(s.Programs, isShared) && (next.Config.Stateful || s.Location.Overlaps(next.Location()))
}

// With returns the memory with what another one knows beyond it.
func (m Memory) With(other Memory) Memory {
	return Memory{Groups: m.Groups, Former: slices.Concat(m.Former, other.Former), Stale: slices.Concat(m.Stale, other.stalePrograms())}
}

// Recall returns the decisions with which a group begins. Each of its services inherits from the one that it continues.
// A server is in sync only if all its stateful services say so.
func (m Memory) Recall(services catalog.Group, now time.Time) Decisions {
	d := newDecisions(services)
	var first *Decisions                                                                 // the former group that this one continues
	for _, v := range slices.Concat(d.servicesThatAre(true), d.servicesThatAre(false)) { // the stateful ones know the primary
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
				d.makeStale(v, i, m.whyNewIsStale(at, exists && d.Services[v].mirrorsData(), now))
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

// lastInUse returns the decisions from before an edit that has left no server in sync, or else d. No client has written since.
func (d Decisions) lastInUse() Decisions {
	if d.BeforeEdit == nil {
		return d
	}
	before := *d.BeforeEdit
	before.Ballot = d.Ballot
	before.Number = d.Number
	return before
}

// Predate reports whether one of the services has been stateless since these decisions, according to other ones about the same group.
// The voters keep such decisions, because a virtual IP without a stateful service stores none with them.
func (d Decisions) Predate(other Decisions) bool {
	for v, s := range d.Services {
		if s.Conversions < other.Services[v].Conversions {
			return true
		}
	}
	return false
}

// mirrorsData reports whether each server of the service must have all that clients have written.
func (s ServiceDecisions) mirrorsData() bool { return s.Stateful || s.HasUploads && s.Legs == 2 }

// servicesThatAre returns the indexes of the stateful services, or those of the others.
func (d Decisions) servicesThatAre(stateful bool) (indexes []int) {
	for v, s := range d.Services {
		if s.Stateful == stateful {
			indexes = append(indexes, v)
		}
	}
	return indexes
}

// formerService is a service in a Memory. The zero value has no servers.
type formerService struct {
	ServiceDecisions
	group Decisions
	index int
}

// find returns the service that another one continues. One that has left the configuration counts only if no other one knows
// as much about a server.
func (m Memory) find(s ServiceDecisions) (best formerService, exists bool) {
	best, exists = findIn(m.Groups, s)
	left, _ := findIn(m.Former, s)
	isBystander := !best.Stateful && !s.Location.Overlaps(best.Location) // it merely leads to the same program
	knowsMore := best.knows(s) == 0 || s.Stateful && left.Stateful && isBystander
	if left.knows(s) > 0 && knowsMore {
		return left, true
	}
	return best, exists
}

// findIn returns the first service of some groups that is most like another one.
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

// knows returns the number of another service's servers that this one has.
func (s formerService) knows(next ServiceDecisions) int {
	return len(slices.DeleteFunc(slices.Clone(next.Programs), func(at catalog.Location) bool { return s.indexOf(at) < 0 }))
}

// likenessTo is catalog.Likeness, but a stateful service prefers any related stateful service, because only that knows about its data.
func (s formerService) likenessTo(next ServiceDecisions) int {
	score := catalog.Likeness(next.Location, next.Programs, s.Location, func(at catalog.Location) bool { return s.indexOf(at) >= 0 })
	if score > 0 && next.Stateful && s.Stateful {
		score += catalog.MaxLikeness
	}
	return score
}

// indexOf returns the index of the server at a location, or -1. Only a stateless server can follow a host name. A replica
// does not, because another address of its name is another machine.
func (s formerService) indexOf(at catalog.Location) int {
	if i := slices.IndexFunc(s.Programs, at.Overlaps); i >= 0 || at.IsReplica() {
		return i
	}
	return slices.IndexFunc(s.Programs, at.HasNameOf)
}

// whyNewIsStale returns why a program that its service has not seen is stale, or nil. It is if the service has
// mirrored data to others.
func (m Memory) whyNewIsStale(at catalog.Location, hasMirrored bool, now time.Time) *Note {
	if i := slices.IndexFunc(m.Stale, func(p StaleProgram) bool { return p.Location.Overlaps(at) }); i >= 0 {
		return &m.Stale[i].Note
	}
	if hasMirrored {
		return &Note{"new in the configuration", now}
	}
	return nil
}

// continueVersions takes what concerns the whole group from the former decisions of service v.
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
	s.Frozen = former.Frozen
	s.FreezeLimit = former.FreezeLimit
	s.ThawAt = former.ThawAt
	s.HasFreezeExpired = former.HasFreezeExpired
	s.HasAgreed = former.HasAgreed && former.knows(*s) == len(s.Programs)
	s.HasUploads = former.HasUploads && former.knows(*s) > 0
}

// inheritServer gives server i what was decided about the former service's server k.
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
		d.makeStale(v, i, &Note{"it may have missed writes while the service was not stateful", now})
	case beginsToMirror && k != former.group.Primary:
		d.makeStale(v, i, &Note{"with one leg, each upload has reached only one server, so merge the files of all servers", now})
	case beginsToMirror && !isStateful && len(former.Programs) > 1:
		s.Programs[v].Loss = &Note{"with one leg, other servers may have got uploads that it lacks", now}
		fallthrough
	default:
		d.makeStale(v, i, former.group.whyMayLackData(former.index, k))
	}
}

// indexForAdminState returns the index of the server whose admin state goes to the server at a location, or -1. next is the service
// of that location.
func (s formerService) indexForAdminState(at catalog.Location, next ServiceDecisions) int {
	named := slices.IndexFunc(s.Programs, at.HasNameOf)
	if named < 0 {
		return s.indexOf(at)
	}
	if !at.IsReplica() { // host names can get each other's addresses
		return named
	}
	// Another gateway may have given the same machines to other replicas, so the state stays with a machine that is still in use.
	if s.indexOf(at) >= 0 || slices.ContainsFunc(next.Programs, s.Programs[named].Overlaps) {
		return s.indexOf(at)
	}
	return named
}

// inheritAdminState gives server i what only an operator changes.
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

// replacePrimary chooses a primary if an edit has removed the former one, or made it stale. A backup that may lack data becomes stale
// instead, because only an operator may promote it.
func (d *Decisions) replacePrimary() {
	d.Primary = None
	for _, v := range d.servicesThatAre(true) {
		for i, s := range d.Servers {
			d.makeStale(v, i, d.whyMayLackData(v, i))
			if since := s.Programs[v].AwaySince; !since.IsZero() {
				d.makeStale(v, i, &Note{"it was away when the primary left the configuration", since})
			}
		}
	}
	d.Primary = max(0, slices.IndexFunc(d.Servers, func(s ServerDecisions) bool { return s.Stale == nil }))
}
