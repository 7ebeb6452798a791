package servers

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"sttcp/proxy/types/catalog"
)

// This file contains the stale marks. A mark records which service's data a server lacks, but it holds for the whole machine,
// because other services may serve the same data. Only the last server stays in use despite its mark.
//
// The voters order the decisions about stateful services. FTP and SSH need no majority, so two gateways can each have marks that
// the other gateway lacks. The gateways therefore exchange their marks, and unite them (Unite).

// History tells a mark that another gateway has not learnt yet from a mark that a copy has ended since. It is a version vector
// (Parker et al., 1983) with an entry for each gateway that has seen the program miss a write. A History never changes.
type History struct {
	ByGateway map[string]Miss `json:"by_gateway"`
}

// Miss is a gateway's latest record that a program has missed a write.
type Miss struct {
	Version  int64 `json:"version"` // grows with each record of this gateway. It is a time, so it also grows after the loss of a disk
	IsCopied bool  `json:"copied,omitempty"`
}

func (m Miss) isNewerThan(other Miss) bool {
	return m.Version > other.Version || m.Version == other.Version && m.IsCopied && !other.IsCopied
}

// misses returns the entries of h, which may be nil.
func (h *History) misses() map[string]Miss {
	if h == nil {
		return nil
	}
	return h.ByGateway
}

// with returns the union of h and some entries. That is h itself if the entries add nothing.
func (h *History) with(entries map[string]Miss) *History {
	union := map[string]Miss{}
	maps.Copy(union, h.misses())
	for gateway, miss := range entries {
		if miss.isNewerThan(union[gateway]) {
			union[gateway] = miss
		}
	}
	if maps.Equal(union, h.misses()) {
		return h
	}
	return &History{union}
}

// copied returns h after a copy, which makes up for all misses that this gateway knows.
func (h *History) copied() *History {
	covered := map[string]Miss{}
	for gateway, miss := range h.misses() {
		covered[gateway] = Miss{Version: miss.Version, IsCopied: true}
	}
	return h.with(covered)
}

// lacksCopy reports whether the program has missed a write for which no copy has made up.
func (h *History) lacksCopy() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(h.misses())), func(m Miss) bool { return !m.IsCopied })
}

// Marks is what gateways exchange about the programs of FTP and SSH that have ever missed a write.
type Marks []Mark

// Mark is the History of the program at a location.
type Mark struct {
	Location catalog.Location `json:"at"`
	History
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

// Encode returns the marks as JSON.
func (m Marks) Encode() []byte {
	encoded, _ := json.Marshal(m) // it cannot fail for these types
	return encoded
}

// DecodeMarks reads what Encode has written. Empty input, as from a witness, gives no marks.
func DecodeMarks(encoded []byte) (m Marks, err error) {
	if len(encoded) == 0 {
		return nil, nil
	}
	if err := json.Unmarshal(encoded, &m); err != nil {
		return nil, fmt.Errorf("decode stale marks: %w", err)
	}
	return m, nil
}

const missedUpload = "it has missed an upload or another change of files"

// Unite adds another gateway's marks to d, and reports whether that has changed d. It never ends a mark, because the other
// gateway's copy may be older than a write that only this gateway has seen.
func (d *Decisions) Unite(marks Marks, now time.Time) (hasChanged bool) {
	for _, mark := range marks {
		for _, v := range d.servicesThatAre(false) {
			i := slices.IndexFunc(d.Services[v].Programs, mark.Location.Overlaps)
			if i < 0 {
				continue
			}
			p := &d.Servers[i].Programs[v]
			former := *p
			p.History = p.History.with(mark.ByGateway)
			if p.History.lacksCopy() {
				d.Services[v].HasUploads = true
				d.makeStale(v, i, &Note{missedUpload, now})
			}
			hasChanged = hasChanged || *p != former
		}
	}
	return hasChanged
}

func (e Marks) apply(g *Group) {
	if trial := g.decided.clone(); trial.Unite(e, g.now) {
		g.changeNow(func(d *Decisions) { d.Unite(e, g.now) })
		g.markStatefulToo()
	}
}

// apply marks the server. Each Group records a miss once, even if the mark exists: another gateway may have ended that mark by a
// copy while this gateway was away, and this write is later than the copy.
func (e MissedUpload) apply(g *Group) {
	v, i := e.Service, e.Server
	isLast := !g.isOut(v, i) && g.areOthersMarked(i)
	isRecorded := g.decided.whyStale(v, i) != nil && g.program(v, i).miss.exists()
	if g.catalog[v].Config.Stateful || isRecorded {
		return
	}
	if isLast {
		g.emit(LossAccepted{i, "it has missed part of an upload, and the other servers have missed earlier writes"})
	}
	g.program(v, i).miss = g.newRecord()
	version := max(g.now.UnixNano(), g.programDecisions(v, i).History.misses()[g.start.Gateway].Version+1)
	g.changeNow(func(d *Decisions) {
		p := &d.Servers[i].Programs[v]
		p.History = p.History.with(map[string]Miss{g.start.Gateway: {Version: version}})
		d.Services[v].HasUploads = true
		d.makeStale(v, i, &Note{missedUpload, g.now})
	})
	g.markStatefulToo()
}

// markStatefulToo takes a server that has missed an upload out of the stateful services, if the other server can replace it.
func (g *Group) markStatefulToo() {
	for i := range g.servers {
		g.markStateful(i, g.decided.markOf(i))
	}
}

// markStateful takes server i out of the stateful services because of a mark, which may be nil.
func (g *Group) markStateful(i int, why *Note) {
	if why == nil || !g.stateful || g.stale(i) {
		return
	}
	if hasSuccessor := !g.areOthersMarked(i) && g.replaceable(i); hasSuccessor {
		g.setMissed(i, why.Reason)
	}
}

// MissStoredAt returns since when the disk has the record that server i misses the writes of the stateless service v. Until then
// it returns the zero time, and no client may get the confirmation of a write that the server lacks.
func (g *Group) MissStoredAt(v, i int) time.Time {
	if !g.isStaleFor(v, i) {
		return time.Time{}
	}
	return g.program(v, i).miss.storedAt
}

// markOf returns why server i is stale for any service of the group, or nil.
func (d Decisions) markOf(i int) *Note {
	why := d.Servers[i].Stale
	for _, p := range d.Servers[i].Programs {
		why = cmp.Or(why, p.Stale)
	}
	return why
}

// Mark returns why the machine of server i is stale for a service of this group, or nil.
func (g *Group) Mark(i int) *Note { return g.decided.markOf(i) }

// machineMark returns why the machine of server i is stale for a service of this or another group, or nil.
func (g *Group) machineMark(i int) *Note {
	return cmp.Or(g.Mark(i), g.start.Surroundings.MarkedElsewhere[i])
}

func (g *Group) areOthersMarked(i int) bool {
	for o := range g.servers {
		if o != i && g.machineMark(o) == nil {
			return false
		}
	}
	return true
}

// isLastResort reports whether the stateless service v uses server i although the machine has a mark. That holds for the primary
// if all machines have one, unless the server has never had the service's data.
func (g *Group) isLastResort(v, i int) bool {
	p := g.programDecisions(v, i)
	isNew := p.Stale != nil && !p.History.lacksCopy()
	if g.catalog[v].Config.Stateful || i != g.primary() || isNew {
		return false
	}
	return g.machineMark(i) != nil && g.areOthersMarked(i)
}

// isStaleFor reports whether server i is out of service v until it has a copy of this service's data.
func (g *Group) isStaleFor(v, i int) bool {
	return g.decided.whyStale(v, i) != nil && !g.isLastResort(v, i)
}

// isOut reports whether a mark of its machine keeps server i out of the stateless service v.
func (g *Group) isOut(v, i int) bool { return g.machineMark(i) != nil && !g.isLastResort(v, i) }

// apply passes a missed upload of another group on to the stateful services only once. Otherwise two groups would mark each other
// again after each copy.
func (e Surroundings) apply(g *Group) {
	former := g.start.Surroundings
	if !slices.Equal(e.Unheard, former.Unheard) {
		g.isVouchedFor = false
	}
	g.start.Surroundings = e
	for i := range g.servers {
		if why := e.MarkedElsewhere[i]; why != nil && why.Reason == missedUpload && former.MarkedElsewhere[i] == nil {
			g.markStateful(i, why)
		}
	}
}

// mayLackMarks reports whether a gateway that this one has not heard may know of a missed write of service v.
func (g *Group) mayLackMarks(v int) bool {
	return !g.stateful && g.catalog[v].Config.Does().MirrorsFiles && len(g.start.Surroundings.Unheard) > 0 && !g.isVouchedFor
}
