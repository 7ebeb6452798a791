package servers

import (
	"cmp"
	"slices"

	"sttcp/proxy/types/catalog"
)

// staleMarkIndex tracks which machines have a stale mark, in this group or in another group. A mark records which service's
// data a server is missing, but it applies to the whole machine, because other services may serve the same data. Only the last
// server stays in use despite its mark.
type staleMarkIndex struct {
	catalog   catalog.Group
	hardState *hardState

	externalState         ExternalState
	isConfirmedByOperator bool // an operator has confirmed the servers on behalf of the gateways in ExternalState.Unheard
}

func (s *staleMarkIndex) setExternalState(next ExternalState) {
	if !slices.Equal(next.Unheard, s.externalState.Unheard) {
		s.isConfirmedByOperator = false
	}
	s.externalState = next
}

func (s *staleMarkIndex) confirmByOperator() { s.isConfirmedByOperator = true }

// staleMarkOf returns why the machine of server srv is stale for a service of this or another group, or nil.
func (s *staleMarkIndex) staleMarkOf(srv int) *TimedReason {
	return cmp.Or(s.hardState.markOf(srv), s.externalState.MarkedElsewhere[srv])
}

func (s *staleMarkIndex) areOthersMarked(srv int) bool {
	return !slices.ContainsFunc(s.hardState.servers, func(o int) bool { return o != srv && s.staleMarkOf(o) == nil })
}

// isLastResort reports whether the stateless service svc uses server srv although the machine has a mark. This applies to the
// primary if every machine has a mark, unless the server has never had the service's data.
func (s *staleMarkIndex) isLastResort(svc, srv int) bool {
	p := s.hardState.program(svc, srv)
	isNew := p.Stale != nil && !p.History.lacksCopy()
	if s.catalog[svc].Config.Stateful || srv != s.hardState.primary() || isNew {
		return false
	}
	return s.staleMarkOf(srv) != nil && s.areOthersMarked(srv)
}

// isStaleFor reports whether server srv is excluded from service svc until it receives a copy of this service's data.
func (s *staleMarkIndex) isStaleFor(svc, srv int) bool {
	return s.hardState.decided.whyStale(svc, srv) != nil && !s.isLastResort(svc, srv)
}

// isOut reports whether a mark on its machine keeps server srv out of the stateless service svc.
func (s *staleMarkIndex) isOut(svc, srv int) bool {
	return s.staleMarkOf(srv) != nil && !s.isLastResort(svc, srv)
}

// mayBeIncomplete reports whether a gateway that this gateway has not heard from may know of a missed write of service svc.
func (s *staleMarkIndex) mayBeIncomplete(svc int) bool {
	return !s.hardState.isStateful() && s.catalog[svc].Config.Traits().MirrorsFiles && len(s.externalState.Unheard) > 0 && !s.isConfirmedByOperator
}
