package servers

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"sttcp/proxy/types/catalog"
)

// sources decides from which server an operator may copy the data. Usually that is the primary. But the last server in sync
// stays in use even after it has lost data, for example by a restart. A stale server may then have the only copy of these
// data, and copying from the primary would destroy it.
type sources struct {
	catalog  catalog.Group
	ledger   *ledger
	restarts *restarts
	marks    *marks
	freezes  *freezes
	failover *failover
}

// loss returns why server i, although in use, may have lost data of service v, or nil. See Group.Loss.
func (ss *sources) loss(v, i int) *Note {
	isCopyDue := slices.ContainsFunc(ss.ledger.servers, func(other int) bool { return other != i && ss.ledger.needsCopy(v, other) })
	if ss.marks.isStaleFor(v, i) || !isCopyDue {
		return nil
	}
	return cmp.Or(ss.ledger.program(v, i).Loss, ss.ledger.decided.whyStale(v, i))
}

// serverWithLoss returns the server that is in use although it may have lost data of service v, or None.
func (ss *sources) serverWithLoss(v int) int {
	return slices.IndexFunc(ss.ledger.servers, func(i int) bool { return ss.loss(v, i) != nil })
}

// find returns a safe source if server i needs a copy of the data of service v, and otherwise None.
func (ss *sources) find(v, i int) int {
	if !ss.ledger.needsCopy(v, i) {
		return None
	}
	return slices.IndexFunc(ss.ledger.servers, func(source int) bool { return ss.isSource(v, source) })
}

// isSource reports whether server i works, and is known to have all data of service v.
func (ss *sources) isSource(v, i int) bool {
	p := ss.ledger.program(v, i)
	switch {
	case ss.ledger.needsCopy(v, i), p.Loss != nil, p.Drift != nil, p.Down != "", ss.marks.ofMachine(i) != nil:
		return false
	case ss.marks.mayBeIncomplete(v), ss.restarts.mayRestartUnnoticed(v, i):
		return false
	case ss.catalog[v].Config.Stateful:
		return i == ss.failover.activeServer() && ss.failover.canSucceed(i, time.Time{})
	}
	return true
}

// checkCopy refuses `ready --copied` if the copy's source may lack data. Without --from, an earlier loss is tolerated,
// because the operator may have restored the data. A loss during the freeze is never tolerated: it may have happened after
// the copy, and the servers would then differ.
func (ss *sources) checkCopy(c command) error {
	for _, s := range c.services {
		v := s.Index
		if i := ss.serverWithLoss(v); i != None && (c.Source != "" || ss.hasLossInFreeze(v, i)) {
			p, _ := ss.lossProblem(v)
			return fmt.Errorf("ready %s: %w: %s. To fix it: %s", c.Name, ErrNotReady, p.Reason, p.Help)
		}
		if c.Source == "" {
			continue
		}
		source := slices.IndexFunc(ss.ledger.servers, func(i int) bool { return len(ss.catalog.Concerned(i, c.Source)) > 0 })
		if source == None || source == c.Target {
			return fmt.Errorf("ready %s: --from %s: service %s has no other server with this name", c.Name, c.Source, s.Name)
		}
		hasData := ss.ledger.service(v).mirrorsData() || ss.ledger.needsCopy(v, c.Target)
		if hasData && !ss.isSource(v, source) {
			return fmt.Errorf("ready %s: %w: %s is not known to work and to have all data of service %s, so it is no source for a copy; "+
				"see sttcp status", c.Name, ErrNotReady, c.Source, s.Name)
		}
	}
	return nil
}

func (ss *sources) hasLossInFreeze(v, i int) bool {
	return ss.freezes.isFrozen(v) && ss.loss(v, i).Since.After(ss.ledger.service(v).Frozen.Time)
}

// lossProblem describes a server that is in use although it may have lost data, and what an operator can do. ok is false if
// there is no such server.
func (ss *sources) lossProblem(v int) (p Redundancy, ok bool) {
	i := ss.serverWithLoss(v)
	if i == None {
		return p, false
	}
	s, loss := ss.catalog[v], ss.loss(v, i)
	name := s.Servers[i].Name
	p.Reason = fmt.Sprintf("%s is in use, but may have lost data at %s (%s)", name, loss.Since.Format(time.DateTime), loss.Reason)
	var stale []string
	for o, other := range s.Servers {
		if ss.marks.isStaleFor(v, o) {
			stale = append(stale, other.Name+" is stale: "+ss.ledger.decided.whyStale(v, o).Reason)
		}
	}
	if len(stale) > 0 {
		p.Reason += "; " + strings.Join(stale, "; ")
	}
	p.Help = "do not overwrite another server, which may have the lost data. "
	if s.Config.Stateful {
		p.Help += "Look at the data of each server, and choose the server to go on with: sttcp server promote NAME"
	} else {
		p.Help += fmt.Sprintf("Run sttcp service freeze %s; merge the files of all servers; sttcp server ready %[1]s/NAME --copied", s.Name)
	}
	return p, true
}
