package ops

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/servers"
	"sttcp/proxy/streams/join"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// This file implements the operator's commands on a service. A freeze holds back the requests of all clients, so that the
// servers' data stops changing and can be copied. A thaw ends the freeze.
//
// freeze has three stages. If the service has a session, each connection is first held at its next boundary, a point between
// requests and outside any transaction. Then the command is submitted to the group. Finally, freeze waits until the servers have
// answered all requests and stopped sending; only then is the freeze complete and the data safe to copy. A blocker is a
// connection that keeps a freeze from completing, because it does not reach a boundary or its request stays unanswered.
//
// server.go explains the shared helpers, such as enforce and conclude, and the functions whose names begin with "why".

// freeze freezes a service. If it has a session, its connections first stop at their next boundaries.
func (o *runningOperation) freeze(ctx context.Context) error {
	s := o.group.Catalog()[o.target]
	wasFrozen := o.now(s).IsFrozen
	mustReset := false
	if s.Config.HasSession() && !wasFrozen {
		defer o.endTasksEverywhere(ctx, s)
		if err := o.everywhere(ctx, stepHoldAtBoundary, s); err != nil {
			return err
		}
		rest, err := o.awaitNone(ctx, "until all connections are at a boundary", selectBusy, s)
		mustReset = o.resetsAfter(err)
		if err != nil && !o.overrides(err) && !mustReset {
			o.conclude(rest, "Service %s is not frozen, and its clients continue. These connections have not reached a boundary. "+
				"With --yes, the freeze stops them where they are.", s.Name)
			return fmt.Errorf("freeze %s: %w", s.Name, err)
		}
	}
	if _, err := o.enforce(ctx); err != nil {
		return err
	}
	o.endTasks() // the freeze holds the clients now, and its time limit must release them
	if mustReset {
		if err := o.resetBlockers(ctx, stepResetBusy, s); err != nil {
			return err
		}
	}
	if err := o.awaitResponses(ctx, s, wasFrozen); err != nil {
		return err
	}
	if o.now(s).FreezeID != o.outcome.FreezeID {
		return fmt.Errorf("freeze %s: its time limit or another command ended the freeze before it completed; see sttcp status", s.Name)
	}
	if !s.Config.HasSession() {
		return nil
	}
	rest, err := o.remainder(ctx, selectStuck, s)
	if rest.Count() > 0 {
		o.conclude(rest, "No other server can join these connections during the freeze.")
	}
	return o.unfinished(err)
}

// awaitResponses waits until the servers have answered all requests, which completes a freeze. Silence is not enough, because a server may
// still be working. If a request stays unanswered, it undoes the freeze that this command started, unless the operator passed --yes.
func (o *runningOperation) awaitResponses(ctx context.Context, s *catalog.Service, wasFrozen bool) error {
	if err := o.awaitWorkersFrozen(ctx, s); err != nil {
		return o.unfinished(err)
	}
	rest, err := o.awaitNone(ctx, "until all requests are answered", selectUnanswered, s)
	switch {
	case o.resetsAfter(err):
		if err := o.resetBlockers(ctx, stepResetUnanswered, s); err != nil {
			return err
		}
	case o.overrides(err) && s.Config.IsFTP():
		o.conclude(rest, "These connections are still writing, so no copy can be accepted yet. Repeat this command when they have ended.")
		return nil
	case o.overrides(err):
		o.conclude(rest, "The servers may still be working on requests from these connections. A copy of the data may not include them.")
	case errors.Is(err, ErrTimeout) && !wasFrozen:
		o.conclude(rest, "Service %s is not frozen, and its clients continue. If these connections expect no response, "+
			"end them with sttcp connections kill, or add --yes.", s.Name)
		return errors.Join(fmt.Errorf("freeze %s: %w", s.Name, err), o.endFreeze(s, o.outcome.FreezeID))
	case err != nil:
		o.conclude(rest, "The freeze of service %s is not complete.", s.Name)
		return o.unfinished(err)
	}
	return o.unfinished(o.everywhere(ctx, stepAwaitQuiet, s))
}

// awaitWorkersFrozen waits until all workers have stopped starting new writes to an FTP service. The data plane freezes all other services.
func (o *runningOperation) awaitWorkersFrozen(ctx context.Context, s *catalog.Service) error {
	if !s.Config.IsFTP() {
		return nil
	}
	return awaitStep(ctx, "until the workers hold new writes", func() bool {
		return o.inventory(s).Workers.KnowsFreeze(s.Key, o.now(s).FreezeID)
	})
}

// resetsAfter reports whether the freeze should reset the blocking connections after a wait ended with err.
func (o *runningOperation) resetsAfter(err error) bool {
	return o.ResetsBlockers && errors.Is(err, ErrTimeout)
}

// resetBlockers resets the connections that keep a freeze from completing. The freeze must already be in effect, so that a client that
// reconnects immediately is held and cannot block it again.
func (o *runningOperation) resetBlockers(ctx context.Context, which gatewayStep, s *catalog.Service) error {
	reset, err := o.remainder(ctx, which, s)
	if reset.Count() > 0 {
		o.conclude(reset, "%d connections blocked the freeze, so they were reset.", reset.Count())
	}
	return o.unfinished(err)
}

// resetSelected resets the selected connections of a service on this gateway and returns them.
func (o *runningOperation) resetSelected(ctx context.Context, s *catalog.Service, selector inventory.Selector) (inventory.ConnSummary, error) {
	var ids []uint64
	selected, err := o.inventory(s).Select(func(c inventory.Connection) string {
		why := selector(c)
		if why != "" {
			ids = append(ids, status.ConnectionID(c.ID))
		}
		return why
	})
	return selected, errors.Join(err, o.Kill(ctx, ids))
}

// awaitQuiet completes the freeze on this gateway when the servers have stopped sending.
func (o *runningOperation) awaitQuiet(ctx context.Context, s *catalog.Service) error {
	isQuiet := o.isQuiet(s)
	freezeID := o.now(s).FreezeID
	hasEnded := func() bool { return freezeID == "" || o.now(s).FreezeID != freezeID }
	err := awaitStep(ctx, "until the servers have finished their responses", func() bool { return hasEnded() || isQuiet() })
	if err != nil || hasEnded() {
		return err
	}
	o.plane.MarkSafeToCopy(s.FrozenID())
	o.freezeCompletions.Store(s.ID, time.Now())
	return nil
}

// endFreeze ends the freeze with the given ID after it failed to complete.
func (o *runningOperation) endFreeze(s *catalog.Service, id string) error {
	thaw := servers.Operation{Action: servers.ThawService, Target: s.Index, Name: s.Name, FreezeIDs: []string{id}}
	if _, err := o.group.Do(thaw, o.group.Loads(o.inventory(s)), false); err != nil {
		return err
	}
	if s.Spreads {
		decided := Operation{Action: thaw.Action, Name: s.Name}
		o.gateways.Ask(Request{Operation: decided, Step: stepAwaitDecision, Services: []string{s.Name}})
	}
	return nil
}

// endTasksEverywhere ends the operation's tasks before it returns, so that the next command can assign its own.
func (o *runningOperation) endTasksEverywhere(ctx context.Context, s *catalog.Service) {
	_ = o.everywhere(ctx, stepEndTask, s) // this step cannot fail
}

// whyUnanswered returns why a connection's last request may still be running, or "" if it is not.
func whyUnanswered(c inventory.Connection) string {
	if c.Service.Config.IsFTP() && c.Unanswered {
		return "it is in the middle of an upload or another write"
	}
	if c.AwaitsResponse() {
		return "the gateway has seen no response to its last request"
	}
	return ""
}

// freezeCompletedAt returns when a service's last freeze completed, or the zero time if this daemon does not know.
func (r *Runner) freezeCompletedAt(s *catalog.Service) time.Time {
	stored, _ := r.freezeCompletions.Load(s.ID)
	at, _ := stored.(time.Time)
	return at
}

// isQuiet returns a function that reports whether the servers of a frozen service have neither received nor sent data for
// inventory.RestFor. The function must be called repeatedly. With FTP only writes are considered, because downloads continue.
func (o *runningOperation) isQuiet(s *catalog.Service) func() bool {
	if s.Config.IsFTP() {
		return func() bool {
			workers := o.inventory(s).Workers
			return workers.KnowsFreeze(s.Key, o.now(s).FreezeID) && !workers.MayWrite(s.Key)
		}
	}
	var last uint64
	since := time.Now()
	return func() bool {
		sum := uint64(1)
		err := o.inventory(s).Each(func(c inventory.Connection) {
			if s.Config.SSH != nil { // its legs have no sequence numbers
				sum += c.ToClient
			}
			for _, leg := range c.Legs {
				sum += uint64(leg.Acked) + uint64(leg.Sent)
			}
		})
		if err != nil || sum != last {
			last = sum
			since = time.Now()
		}
		return time.Since(since) >= inventory.RestFor
	}
}

// whyBusy returns why a connection has not stopped at a boundary yet, or "" if a freeze need not wait for it.
func whyBusy(c inventory.Connection) string {
	if c.State == conn.StateOpening || c.Joins.IsQuiescent || !c.Joins.IsFollowed && !c.MayBeFollowedSoon() {
		return ""
	}
	return c.Joins.WhyBusy()
}

// whyStuck returns why a connection of a frozen service cannot get a new leg, or "" if nothing is known to prevent it.
func whyStuck(c inventory.Connection) string {
	switch {
	case c.State != conn.StateOpen || c.MayBeFollowedSoon():
		return ""
	case c.Joins.WhyCannotJoin() == "" && c.Joins.Position == session.NeedsClient:
		return c.Joins.WhyBusy()
	}
	return c.Joins.WhyCannotJoin()
}

// thaw ends a freeze. If the service has a session and one leg, its connections first move to servers that are up.
func (o *runningOperation) thaw(ctx context.Context) error {
	s := o.group.Catalog()[o.target]
	namesOtherFreeze := len(o.FreezeIDs) > 0 && !slices.Contains(o.FreezeIDs, o.now(s).FreezeID)
	if !movesAtThaw(s) || namesOtherFreeze {
		_, err := o.enforce(ctx)
		return err
	}
	if err := o.everywhere(ctx, stepConfirmHealth, s); err != nil && !o.overrides(err) {
		return fmt.Errorf("thaw %s: %w; any freeze remains in effect: repeat the command, or add --yes", s.Name, err)
	}
	defer o.endTasksEverywhere(ctx, s)
	if err := o.everywhere(ctx, stepMove, s); err != nil {
		return err
	}
	o.restartTimeout()
	_, err := o.awaitNone(ctx, "until the connections have moved", selectJoiningInFreeze, s)
	if err != nil && !errors.Is(err, ErrTimeout) {
		return fmt.Errorf("thaw %s: %w; any freeze remains in effect", s.Name, err)
	}
	rest, inventoryErr := o.remainder(ctx, selectNotMoved, s)
	if _, err := o.enforce(ctx); err != nil {
		return err
	}
	if rest.Count() > 0 {
		o.conclude(rest, "Service %s continues, but these connections remain on a server that is not up or has closed them.", s.Name)
		return o.unfinished(fmt.Errorf("%d connections %w", rest.Count(), errNotMoved))
	}
	return o.unfinished(inventoryErr)
}

func movesAtThaw(s *catalog.Service) bool { return s.Config.Traits().MovesOnDrain }

var errNotMoved = errors.New("have not moved")

// confirmHealth triggers health checks of a service's servers and waits until a new check has confirmed the state of each one. The operator
// may have just changed their roles.
func (o *runningOperation) confirmHealth(ctx context.Context, s *catalog.Service) error {
	checks := o.group.Health(s.Index)
	since := time.Now()
	for server := range s.Servers {
		checks.CheckNow(server)
	}
	for server := range s.Servers {
		isConfirmed := func() bool { return checks.IsConfirmed(server, since) }
		if err := o.await(ctx, "until the health checks of "+s.Servers[server].Name+" agree", isConfirmed); err != nil {
			return err
		}
	}
	return nil
}

// whyNotMoved returns why a connection with one leg has not moved to another server, or "" if it need not move.
func whyNotMoved(c inventory.Connection) string {
	if c.State != conn.StateOpen || c.Joins.NeedsNoLeg {
		return ""
	}
	if c.Joins.Stage == join.NeedsNothing && c.Service.Server(c.Legs[c.Primary].Server).IsUp() {
		return ""
	}
	return c.Joins.WhyNotJoined()
}
