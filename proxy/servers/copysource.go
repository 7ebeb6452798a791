package servers

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"sttcp/proxy/types/catalog"
)

// copySourceSelector decides which server an operator may copy the data from. Usually that is the primary. However, the last
// server in sync stays in use even after it has lost data, for example in a restart. A stale server may then have the only copy
// of the lost data, and copying from the primary would destroy it.
type copySourceSelector struct {
	catalog   catalog.Group
	hardState *hardState
	restarts  *restartDetector
	staleness *staleMarkIndex
	freezes   *freezeManager
	failover  *primarySelector
}

// loss returns why server srv, although in use, may have lost data of service svc, or nil. See Group.Loss.
func (ss *copySourceSelector) loss(svc, srv int) *TimedReason {
	isCopyDue := slices.ContainsFunc(ss.hardState.servers, func(other int) bool { return other != srv && ss.hardState.needsCopy(svc, other) })
	if ss.staleness.isStaleFor(svc, srv) || !isCopyDue {
		return nil
	}
	return cmp.Or(ss.hardState.program(svc, srv).Loss, ss.hardState.decided.whyStale(svc, srv))
}

// serverWithLoss returns the server that is in use although it may have lost data of service svc, or None.
func (ss *copySourceSelector) serverWithLoss(svc int) int {
	return slices.IndexFunc(ss.hardState.servers, func(srv int) bool { return ss.loss(svc, srv) != nil })
}

// find returns a safe source if server srv needs a copy of the data of service svc, and None otherwise.
func (ss *copySourceSelector) find(svc, srv int) int {
	if !ss.hardState.needsCopy(svc, srv) {
		return None
	}
	return slices.IndexFunc(ss.hardState.servers, func(source int) bool { return ss.isSource(svc, source) })
}

// isSource reports whether server srv is working and is known to have all data of service svc.
func (ss *copySourceSelector) isSource(svc, srv int) bool {
	p := ss.hardState.program(svc, srv)
	switch {
	case ss.hardState.needsCopy(svc, srv), p.Loss != nil, p.Drift != nil, p.Down != "", ss.staleness.staleMarkOf(srv) != nil:
		return false
	case ss.staleness.mayBeIncomplete(svc), ss.restarts.mayRestartUnnoticed(svc, srv):
		return false
	case ss.catalog[svc].Config.Stateful:
		return srv == ss.failover.activeServer() && ss.failover.canSucceed(srv, time.Time{})
	}
	return true
}

// checkCopy refuses `ready --copied` if the copy's source may be missing data. Without --from, an earlier loss is tolerated,
// because the operator may have restored the data. A loss during the freeze is never tolerated: it may have happened after the
// copy, and the servers would then differ.
func (ss *copySourceSelector) checkCopy(c command) error {
	for _, s := range c.services {
		svc := s.Index
		if srv := ss.serverWithLoss(svc); srv != None && (c.Source != "" || ss.hasLossInFreeze(svc, srv)) {
			p, _ := ss.lossProblem(svc)
			return fmt.Errorf("ready %s: %w: %s. To fix it: %s", c.Name, ErrNotReady, p.Reason, p.Help)
		}
		if c.Source == "" {
			continue
		}
		source := slices.IndexFunc(ss.hardState.servers, func(srv int) bool { return len(ss.catalog.Concerned(srv, c.Source)) > 0 })
		if source == None || source == c.Target {
			return fmt.Errorf("ready %s: --from %s: service %s has no other server with this name", c.Name, c.Source, s.Name)
		}
		hasData := ss.hardState.service(svc).mirrorsData() || ss.hardState.needsCopy(svc, c.Target)
		if hasData && !ss.isSource(svc, source) {
			return fmt.Errorf("ready %s: %w: %s is not known to work and to have all data of service %s, so it cannot be the source of a copy; "+
				"see sttcp status", c.Name, ErrNotReady, c.Source, s.Name)
		}
	}
	return nil
}

func (ss *copySourceSelector) hasLossInFreeze(svc, srv int) bool {
	return ss.freezes.isFrozen(svc) && ss.loss(svc, srv).Since.After(ss.hardState.service(svc).Frozen.Time)
}

// lossProblem describes a server that is in use although it may have lost data, and what an operator can do. ok is false if
// there is no such server.
func (ss *copySourceSelector) lossProblem(svc int) (p Redundancy, ok bool) {
	srv := ss.serverWithLoss(svc)
	if srv == None {
		return p, false
	}
	s, loss := ss.catalog[svc], ss.loss(svc, srv)
	name := s.Servers[srv].Name
	p.Reason = fmt.Sprintf("%s is in use, but may have lost data at %s (%s)", name, loss.Since.Format(time.DateTime), loss.Reason)
	var stale []string
	for o, other := range s.Servers {
		if ss.staleness.isStaleFor(svc, o) {
			stale = append(stale, other.Name+" is stale: "+ss.hardState.decided.whyStale(svc, o).Reason)
		}
	}
	if len(stale) > 0 {
		p.Reason += "; " + strings.Join(stale, "; ")
	}
	p.Help = "do not overwrite another server, which may have the lost data. "
	if s.Config.Stateful {
		p.Help += "Inspect the data on each server, and choose the server to continue with: sttcp server promote NAME"
	} else {
		p.Help += fmt.Sprintf("Run sttcp service freeze %s; merge the files of all servers; sttcp server ready %[1]s/NAME --copied", s.Name)
	}
	return p, true
}
