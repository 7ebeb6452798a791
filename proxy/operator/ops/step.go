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

// A gatewayStep is a part of an operation that each gateway carries out for its own connections and health checks. Other gateways
// get its name, so keep the values.
type gatewayStep string

const (
	stepProbe         gatewayStep = "probe"
	stepCount         gatewayStep = "count"
	stepLeaveIdle     gatewayStep = "leave_idle"
	stepSettle        gatewayStep = "settle"
	stepMove          gatewayStep = "move"
	stepEndTask       gatewayStep = "end_task"
	stepAwaitQuiet    gatewayStep = "await_quiet"
	stepConfirmHealth gatewayStep = "confirm_health"
	stepAwaitUp       gatewayStep = "await_up"
	stepFindFailing   gatewayStep = "find_failing"
	stepAwaitDecision gatewayStep = "await_decision" // only for the gateways that do not decide

	stepResetUnsettled  gatewayStep = "reset_unsettled"
	stepResetUnanswered gatewayStep = "reset_unanswered"

	selectNeedsServer     gatewayStep = "select_needs_server"
	selectNeedsProgram    gatewayStep = "select_needs_program"
	selectNeedsMachine    gatewayStep = "select_needs_machine"
	selectJoining         gatewayStep = "select_joining"
	selectJoiningInFreeze gatewayStep = "select_joining_in_freeze"
	selectNotReplayed     gatewayStep = "select_not_replayed"
	selectNotMoved        gatewayStep = "select_not_moved"
	selectUnprotected     gatewayStep = "select_unprotected"
	selectUnsettled       gatewayStep = "select_unsettled"
	selectUnanswered      gatewayStep = "select_unanswered"
	selectStuck           gatewayStep = "select_stuck"
)

// coversAllServices reports whether a step examines all services of a gateway, and so names none.
func (s gatewayStep) coversAllServices() bool {
	return s == selectNeedsProgram || s == selectNeedsMachine
}

// gatewayStepResult is what one gateway, or all of them, have found in a step.
type gatewayStepResult struct {
	Rest    inventory.ConnSummary         `json:"rest"`
	Losses  map[string]affectedConns      `json:"losses,omitempty"`  // by the name of the service
	Loads   map[string]servers.ConnCounts `json:"loads,omitempty"`   // by SERVICE/SERVER
	Failing string                        `json:"failing,omitempty"` // a service for which the server is down
}

// add adds what another gateway has found about the same services. Only stateful services need the other fields of a load,
// and they do not spread.
func (r *gatewayStepResult) add(other gatewayStepResult) {
	r.Rest.Merge(other.Rest)
	r.Failing = cmp.Or(r.Failing, other.Failing)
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

// here carries out a step for some of the group's services on this gateway. The steps of freeze and thaw have one service.
func (o *runningOperation) here(ctx context.Context, what gatewayStep, services []*catalog.Service) (f gatewayStepResult, err error) {
	switch what {
	case stepProbe:
		err = o.probeOthers(ctx, services)
	case stepCount:
		f, err = o.count(services)
	case stepLeaveIdle:
		err = o.leaveIdle(ctx, services)
	case stepSettle:
		err = o.assign(services[0], state.Settle)
	case stepMove:
		err = o.assign(services[0], state.Move)
	case stepEndTask:
		o.endTasks()
	case stepAwaitQuiet:
		err = o.awaitQuiet(ctx, services[0])
	case stepResetUnsettled:
		f.Rest, err = o.resetSelected(ctx, services[0], whyUnsettled)
	case stepResetUnanswered:
		f.Rest, err = o.resetSelected(ctx, services[0], whyUnanswered)
	case stepConfirmHealth:
		err = o.confirmHealth(ctx, services[0])
	case stepAwaitUp:
		err = o.awaitUp(ctx, services)
	case stepFindFailing:
		f.Failing, err = o.findFailing(ctx, services)
	case selectNeedsServer:
		f.Rest, err = o.inventory(services...).Select(o.whyNeedsServer)
	case selectNeedsProgram:
		f.Rest, err = o.source.Full(o.states()).WithRemoved().Select(o.whyNeedsProgram)
	case selectNeedsMachine:
		f.Rest, err = o.source.Full(o.states()).Select(o.whyNeedsMachine)
	default:
		f.Rest, err = o.inventory(services...).Select(selectors[what])
	}
	return f, err
}

// selectors contains the steps that select connections without regard to the operation.
var selectors = map[gatewayStep]inventory.Selector{
	selectJoining:         whyJoining,
	selectJoiningInFreeze: inventory.WhyJoiningInFreeze,
	selectNotReplayed:     whyNotReplayed,
	selectNotMoved:        whyNotMoved,
	selectUnprotected:     whyUnprotected,
	selectUnsettled:       whyUnsettled,
	selectUnanswered:      whyUnanswered,
	selectStuck:           whyStuck,
}

// check returns an error unless an operation with an action can have the step for so many services.
func (s gatewayStep) check(action servers.Action, services int) error {
	own := []gatewayStep{stepProbe, stepLeaveIdle, stepAwaitUp, stepFindFailing, selectNeedsServer, selectNeedsProgram, selectNeedsMachine}
	if isAboutService(action) {
		own = []gatewayStep{stepSettle, stepMove, stepEndTask, stepAwaitQuiet, stepConfirmHealth, stepResetUnsettled, stepResetUnanswered}
	}
	isCommon := s == stepCount || s == stepAwaitDecision || selectors[s] != nil
	if !isCommon && !slices.Contains(own, s) {
		return fmt.Errorf("its version does not know the step %q of %s", s, action)
	}
	if services == 0 && !s.coversAllServices() {
		return fmt.Errorf("the step %q names no service", s)
	}
	return nil
}

// count counts what the cost of the operation depends on. After an error, the numbers lack the connections of a worker.
func (o *runningOperation) count(services []*catalog.Service) (gatewayStepResult, error) {
	connections := o.inventory(services...)
	f := gatewayStepResult{Losses: o.countLosses(connections), Loads: map[string]servers.ConnCounts{}}
	loads := o.group.Loads(connections)
	for _, s := range services {
		for server, load := range loads[s.Index] {
			f.Loads[s.FullName(server)] = load
		}
	}
	return f, connections.Workers.Err()
}

// loadsOf returns the loads by the indexes of service and server.
func (r *gatewayStepResult) loadsOf(group catalog.Group) [][]servers.ConnCounts {
	loads := make([][]servers.ConnCounts, len(group))
	for _, s := range group {
		for server := range s.Servers {
			loads[s.Index] = append(loads[s.Index], r.Loads[s.FullName(server)])
		}
	}
	return loads
}

// assign gives the joiner a task until endTasks.
func (o *runningOperation) assign(s *catalog.Service, kind state.JoinTaskKind) error {
	end, err := o.group.Assign(s.Index, state.JoinTask{Kind: kind})
	if err == nil {
		o.tasks = append(o.tasks, end)
	}
	return err
}

func (o *runningOperation) endTasks() {
	for _, end := range o.tasks {
		end()
	}
	o.tasks = nil
}
