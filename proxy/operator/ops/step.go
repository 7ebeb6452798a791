package ops

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/servers"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/types/catalog"
)

// This file defines the steps of an operation: the pieces of work that each gateway does on its own connections and health
// checks.
//
// With `spread`, several gateways share a service's connections. The gateway that runs an operator's command therefore sends
// each step to the other gateways, runs the step itself (here), and adds up the results (gather in gateways.go). Without
// `spread`, the same steps simply run locally.
//
// For example, `sttcp server drain s1` goes through these steps:
//
//  1. stepProbe checks that the other servers can continue s1's connections.
//  2. stepCount counts the connections that would be affected. The command is then submitted to the group.
//  3. stepAwaitDecision waits until the other gateways have applied the drain.
//  4. stepLeaveIdle drops s1's legs of idle connections.
//  5. selectNeedsServer is repeated until no connection needs s1. With --close-streams, stepCloseStreams takes its place.
//  6. selectNeedsProgram and selectNeedsMachine determine whether it is safe to stop s1's program, and its machine.

// gatewayStep names a step. The values are sent to other gateways, which may run a different version, so do not change them.
type gatewayStep string

// Steps that act, count or wait. "The server" is the one that the command names. A boundary is a point at which a connection is
// between requests and outside any transaction. The joiner (package join) adds servers to open connections.
const (
	stepProbe          gatewayStep = "probe"          // probe the other servers' legs before the server is taken out
	stepCount          gatewayStep = "count"          // count the connections that the command would affect
	stepLeaveIdle      gatewayStep = "leave_idle"     // drain: drop the server's legs of idle connections
	stepHoldAtBoundary gatewayStep = "settle"         // freeze: make the joiner hold each connection at its next boundary
	stepMove           gatewayStep = "move"           // thaw: make the joiner move connections to servers that are up
	stepEndTask        gatewayStep = "end_task"       // cancel the joiner's task from stepHoldAtBoundary or stepMove
	stepAwaitQuiet     gatewayStep = "await_quiet"    // freeze: wait until the servers have stopped sending
	stepConfirmHealth  gatewayStep = "confirm_health" // thaw: wait for a fresh health check of every server
	stepAwaitUp        gatewayStep = "await_up"       // ready: wait until the server passes a fresh health check
	stepFindFailing    gatewayStep = "find_failing"   // ready: find a service for which the server is still down
	stepAwaitDecision  gatewayStep = "await_decision" // other gateways only: wait until the command has been applied

	stepResetBusy       gatewayStep = "reset_unsettled"  // freeze: reset the connections that selectBusy lists
	stepResetUnanswered gatewayStep = "reset_unanswered" // freeze: reset the connections that selectUnanswered lists
	stepCloseStreams    gatewayStep = "close_streams"    // drain: like selectNeedsServer, but also reset the streams that are due
)

// Steps that change nothing and only list connections, in gatewayStepResult.Rest. Each comment says which connections.
const (
	selectNeedsServer     gatewayStep = "select_needs_server"      // would be lost if the server stopped
	selectNeedsProgram    gatewayStep = "select_needs_program"     // the same, in any service that uses its address and port
	selectNeedsMachine    gatewayStep = "select_needs_machine"     // would be lost if the server's whole machine stopped
	selectJoining         gatewayStep = "select_joining"           // have a join in progress
	selectJoiningInFreeze gatewayStep = "select_joining_in_freeze" // have a join that can complete during a freeze
	selectNotReplayed     gatewayStep = "select_not_replayed"      // have a login that the returning server has not received yet
	selectNotMoved        gatewayStep = "select_not_moved"         // have one leg and should be on another server
	selectUnprotected     gatewayStep = "select_unprotected"       // should have a backup, but would not survive a failure
	selectBusy            gatewayStep = "select_unsettled"         // have not stopped at a boundary yet
	selectUnanswered      gatewayStep = "select_unanswered"        // may still be waiting for a response
	selectStuck           gatewayStep = "select_stuck"             // cannot get a new leg during the freeze
)

// coversAllServices reports whether a step examines all of a gateway's services, in which case its Request lists none.
func (s gatewayStep) coversAllServices() bool {
	return s == selectNeedsProgram || s == selectNeedsMachine
}

// gatewayStepResult is the result of a step on one gateway, or the sum of the results of all gateways.
type gatewayStepResult struct {
	Rest    inventory.ConnSummary         `json:"rest"`              // the connections that the step selected or reset
	Losses  map[string]affectedConns      `json:"losses,omitempty"`  // from stepCount, by service name
	Loads   map[string]servers.ConnCounts `json:"loads,omitempty"`   // from stepCount, by SERVICE/SERVER
	Failing string                        `json:"failing,omitempty"` // from stepFindFailing
	Streams int                           `json:"streams,omitempty"` // from selectNeedsServer: how many of Rest may never end
}

// add merges another gateway's result for the same services into r. Of a load, it adds only Legs and Without: only stateful services need
// the other fields, and those services are never spread over several gateways.
func (r *gatewayStepResult) add(other gatewayStepResult) {
	r.Rest.Merge(other.Rest)
	r.Failing = cmp.Or(r.Failing, other.Failing)
	r.Streams += other.Streams
	for name, sum := range r.Losses {
		sum.All += other.Losses[name].All
		sum.Closed += other.Losses[name].Closed
		sum.Unverified += other.Losses[name].Unverified
		r.Losses[name] = sum
	}
	for name, sum := range r.Loads {
		sum.Legs += other.Loads[name].Legs
		sum.Without += other.Loads[name].Without
		r.Loads[name] = sum
	}
}

// here runs a step on this gateway, for the given services of the operation's group. The steps of freeze and thaw are always given exactly
// one service.
func (o *runningOperation) here(ctx context.Context, what gatewayStep, services []*catalog.Service) (f gatewayStepResult, err error) {
	switch what {
	case stepProbe:
		err = o.probeOthers(ctx, services)
	case stepCount:
		f, err = o.count(services)
	case stepLeaveIdle:
		err = o.leaveIdle(ctx, services)
	case stepHoldAtBoundary:
		err = o.assign(services[0], state.Quiesce)
	case stepMove:
		err = o.assign(services[0], state.Move)
	case stepEndTask:
		o.endTasks()
	case stepAwaitQuiet:
		err = o.awaitQuiet(ctx, services[0])
	case stepResetBusy:
		f.Rest, err = o.resetSelected(ctx, services[0], whyBusy)
	case stepResetUnanswered:
		f.Rest, err = o.resetSelected(ctx, services[0], whyUnanswered)
	case stepConfirmHealth:
		err = o.confirmHealth(ctx, services[0])
	case stepAwaitUp:
		err = o.awaitUp(ctx, services)
	case stepFindFailing:
		f.Failing, err = o.findFailing(ctx, services)
	case selectNeedsServer:
		f, _, err = o.listNeeding(services)
	case stepCloseStreams:
		f, err = o.closeStreams(services)
	case selectNeedsProgram:
		f.Rest, err = o.source.Full(o.states()).WithRemoved().Select(o.whyNeedsProgram)
	case selectNeedsMachine:
		f.Rest, err = o.source.Full(o.states()).Select(o.whyNeedsMachine)
	default:
		f.Rest, err = o.inventory(services...).Select(selectors[what])
	}
	return f, err
}

// selectors maps each select step whose filter does not depend on the operation to that filter.
var selectors = map[gatewayStep]inventory.Selector{
	selectJoining:         whyJoining,
	selectJoiningInFreeze: inventory.WhyJoiningInFreeze,
	selectNotReplayed:     whyNotReplayed,
	selectNotMoved:        whyNotMoved,
	selectUnprotected:     whyUnprotected,
	selectBusy:            whyBusy,
	selectUnanswered:      whyUnanswered,
	selectStuck:           whyStuck,
}

// check validates a step that another gateway has requested. The step must be one that the action uses, and it must name at least one
// service unless it covers all of them.
func (s gatewayStep) check(action servers.Action, services int) error {
	own := []gatewayStep{
		stepProbe, stepLeaveIdle, stepCloseStreams, stepAwaitUp, stepFindFailing, selectNeedsServer, selectNeedsProgram, selectNeedsMachine,
	}
	if isAboutService(action) {
		own = []gatewayStep{stepHoldAtBoundary, stepMove, stepEndTask, stepAwaitQuiet, stepConfirmHealth, stepResetBusy, stepResetUnanswered}
	}
	isCommon := s == stepCount || s == stepAwaitDecision || selectors[s] != nil
	if !isCommon && !slices.Contains(own, s) {
		return fmt.Errorf("its version does not support the step %q of %s", s, action)
	}
	if services == 0 && !s.coversAllServices() {
		return fmt.Errorf("the step %q names no service", s)
	}
	return nil
}

// count implements stepCount: it counts the connections that the operation would affect, so that the operator can be told its cost. After
// an error, a worker's connections are missing from the counts.
func (o *runningOperation) count(services []*catalog.Service) (gatewayStepResult, error) {
	connections := o.inventory(services...)
	losses, err := o.countLosses(connections)
	f := gatewayStepResult{Losses: losses, Loads: map[string]servers.ConnCounts{}}
	loads := o.group.Loads(connections)
	for _, s := range services {
		for server, load := range loads[s.Index] {
			f.Loads[s.FullName(server)] = load
		}
	}
	return f, cmp.Or(err, connections.Workers.Err())
}

// loadsOf converts r.Loads, which is keyed by name, to the form that Group.Do takes: indexed by service and then by server.
func (r *gatewayStepResult) loadsOf(group catalog.Group) [][]servers.ConnCounts {
	loads := make([][]servers.ConnCounts, len(group))
	for _, s := range group {
		for server := range s.Servers {
			loads[s.Index] = append(loads[s.Index], r.Loads[s.FullName(server)])
		}
	}
	return loads
}

// assign gives the joiner a task for a service, such as holding connections at their next boundary. The task lasts until endTasks is
// called.
func (o *runningOperation) assign(s *catalog.Service, kind state.JoinTaskKind) error {
	end, err := o.group.Assign(s.Index, state.JoinTask{Kind: kind})
	if err == nil {
		o.tasks = append(o.tasks, end)
	}
	return err
}

// endTasks cancels all tasks that assign has given to the joiner.
func (o *runningOperation) endTasks() {
	for _, end := range o.tasks {
		end()
	}
	o.tasks = nil
}
