package servers

import (
	"cmp"
	"slices"

	"sttcp/proxy/types/catalog"
)

// marks knows which machines have a stale mark, in this group or in another group. A mark records which service's data a server
// lacks, but it holds for the whole machine, because other services may serve the same data. Only the last server stays in use
// despite its mark.
type marks struct {
	catalog catalog.Group
	ledger  *ledger

	surroundings Surroundings
	isVouchedFor bool // an operator has confirmed the servers in place of the gateways in Surroundings.Unheard
}

func (m *marks) setSurroundings(next Surroundings) {
	if !slices.Equal(next.Unheard, m.surroundings.Unheard) {
		m.isVouchedFor = false
	}
	m.surroundings = next
}

func (m *marks) vouch() { m.isVouchedFor = true }

// ofMachine returns why the machine of server i is stale for a service of this or another group, or nil.
func (m *marks) ofMachine(i int) *Note {
	return cmp.Or(m.ledger.decided.markOf(i), m.surroundings.MarkedElsewhere[i])
}

func (m *marks) areOthersMarked(i int) bool {
	return !slices.ContainsFunc(m.ledger.servers, func(o int) bool { return o != i && m.ofMachine(o) == nil })
}

// isLastResort reports whether the stateless service v uses server i although the machine has a mark. That holds for the primary
// if all machines have one, unless the server has never had the service's data.
func (m *marks) isLastResort(v, i int) bool {
	p := m.ledger.program(v, i)
	isNew := p.Stale != nil && !p.History.lacksCopy()
	if m.catalog[v].Config.Stateful || i != m.ledger.primary() || isNew {
		return false
	}
	return m.ofMachine(i) != nil && m.areOthersMarked(i)
}

// isStaleFor reports whether server i is out of service v until it has a copy of this service's data.
func (m *marks) isStaleFor(v, i int) bool {
	return m.ledger.decided.whyStale(v, i) != nil && !m.isLastResort(v, i)
}

// isOut reports whether a mark of its machine keeps server i out of the stateless service v.
func (m *marks) isOut(v, i int) bool { return m.ofMachine(i) != nil && !m.isLastResort(v, i) }

// mayBeIncomplete reports whether a gateway that this one has not heard may know of a missed write of service v.
func (m *marks) mayBeIncomplete(v int) bool {
	return !m.ledger.isStateful() && m.catalog[v].Config.Does().MirrorsFiles && len(m.surroundings.Unheard) > 0 && !m.isVouchedFor
}
