package servers

import (
	"cmp"
	"fmt"
	"slices"

	"sttcp/proxy/types/catalog"
)

// commandPlan is what a command does in the current state of the group.
type commandPlan uint8

const (
	planAdminState commandPlan = iota // drain or maint: no stateful service uses the server, or it is already stale
	planLeave                         // drain or maint: the server becomes stale
	planClear                         // ready: cancels drain or maint; with --yes, it also confirms an unverified server
	planTrust                         // ready: a diverged server, whose data the operator has compared, may become primary; a freeze ends
	planDropLegs                      // discard, or ready after a copy: a diverged server becomes stale, so that it can return with new legs
	planReturn                        // ready: a stale server returns after the data was copied to it
	planPromote                       // promote: a server that is missing data becomes primary, because no other can
	planFreeze
	planThaw
)

// commandPlanner determines what an operator's command would do, and what its consequences would be (cost.go). It changes nothing.
type commandPlanner struct {
	catalog     catalog.Group
	hardState   *hardState
	checks      *checkScheduler
	reports     *pendingReports
	staleness   *staleMarkIndex
	freezes     *freezeManager
	readmission *staleReadmission
	failover    *primarySelector
	stateless   *statelessPolicy
	sources     *copySourceSelector
}

// plan returns what a command does in the current state, or an error if it is not possible.
func (pl *commandPlanner) plan(c command) (commandPlan, error) {
	switch c.Action {
	case FreezeService:
		return planFreeze, nil
	case ThawService:
		return planThaw, pl.freezes.checkThaw(c)
	}
	switch {
	case pl.hardState.isStateful() && pl.hardState.isStoring():
		return 0, fmt.Errorf("%s %s: %w", c.Action, c.Name, ErrStoring)
	case c.Action == ReadyServer:
		return pl.planReady(c)
	case c.Action == PromoteServer:
		return pl.planPromote(c)
	case c.Action == DiscardServer:
		return pl.planDiscard(c)
	case !c.concernsStateful() || pl.hardState.isStale(c.Target):
		return planAdminState, nil
	case !pl.failover.isReplaceable(c.Target):
		return 0, fmt.Errorf("%s %s: %w", c.Action, c.Name, ErrLastServer)
	}
	return planLeave, nil
}

func (pl *commandPlanner) planReady(c command) (commandPlan, error) {
	if c.Copied {
		if err := cmp.Or(pl.freezes.checkCopy(c), pl.sources.checkCopy(c)); err != nil {
			return 0, err
		}
	}
	r := pl.hardState.server(c.Target)
	for _, s := range c.stateless {
		if pl.staleness.isStaleFor(s.Index, c.Target) && !pl.freezes.coversCopy(c, s.Index) {
			why := pl.hardState.decided.whyStale(s.Index, c.Target)
			return 0, fmt.Errorf("ready %s: %w: it is stale for service %s (%s). Run sttcp service freeze %[3]s, copy the data to it, "+
				"and repeat this command with --copied", c.Name, ErrNotReady, s.Name, why.Reason)
		}
	}
	isInSync := r.Stale == nil && r.Missed == nil && r.Diverged == nil
	if isInSync || !c.concernsStateful() {
		return planClear, nil
	}
	switch {
	case r.Stale == nil && r.Missed != nil:
		return 0, fmt.Errorf("ready %s: %w: it lacks data (%s); sttcp server promote %[1]s makes it primary with the data "+
			"that it has", c.Name, ErrNotReady, r.Missed.Reason)
	case r.Stale == nil && !c.Copied:
		return planTrust, nil
	case !pl.checks.isWorking(c.Target):
		return 0, fmt.Errorf("ready %s: %w", c.Name, errCheckFails)
	}
	if p, hasLoss := pl.sources.lossProblem(pl.hardState.stateful[0]); hasLoss && !c.Copied {
		return 0, fmt.Errorf("ready %s: %w: %s. To fix it: %s", c.Name, ErrNotReady, p.Reason, p.Help)
	}
	if freeze := pl.freezes.missingCommands(None); freeze != "" {
		return 0, fmt.Errorf("ready %s: %w: it lacks data. Run %s, copy the primary's data to %[1]s, "+
			"and run this command with --copied, which ends the freeze",
			c.Name, ErrNotReady, freeze)
	}
	if !c.Copied {
		return 0, fmt.Errorf("ready %s: %w: it lacks data. If you have copied the primary's data to it since the freeze was complete, "+
			"state that with --copied", c.Name, ErrNotReady)
	}
	switch {
	case r.Stale != nil:
		return planReturn, nil
	case !pl.failover.isReplaceable(c.Target):
		return 0, fmt.Errorf("ready %s: %w: the primary does not work. To continue with the data of %[1]s, use --yes instead of --copied",
			c.Name, ErrNotReady)
	}
	return planDropLegs, nil
}

// planDiscard allows a diverged server to be discarded only if a safe source for its copy exists.
func (pl *commandPlanner) planDiscard(c command) (commandPlan, error) {
	switch {
	case !pl.hardState.isStateful(), pl.hardState.server(c.Target).Diverged == nil:
		return 0, fmt.Errorf("discard %s: %w: it is not diverged", c.Name, ErrNotReady)
	case pl.sources.find(pl.hardState.stateful[0], c.Target) == None:
		return 0, fmt.Errorf("discard %s: %w", c.Name, ErrLastServer)
	}
	return planDropLegs, nil
}

// planPromote permits a promotion only if the primary is not working or may have lost data.
func (pl *commandPlanner) planPromote(c command) (commandPlan, error) {
	hasLoss := slices.ContainsFunc(pl.hardState.stateful, func(svc int) bool { return pl.sources.serverWithLoss(svc) != None })
	p := pl.hardState.primary()
	primaryWorks := pl.failover.activeServer() != None && pl.reports.whyUnreliable(p) == nil && pl.checks.isWorking(p)
	switch {
	case !pl.hardState.isStateful(), primaryWorks && !hasLoss:
		return 0, fmt.Errorf("promote %s: %w: the primary is working; use sttcp server ready", c.Name, ErrNotReady)
	case !pl.checks.isWorking(c.Target):
		return 0, fmt.Errorf("promote %s: %w", c.Name, errCheckFails)
	}
	return planPromote, nil
}
