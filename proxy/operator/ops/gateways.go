package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/servers"
	"sttcp/proxy/types/catalog"
)

// This file distributes an operation over all gateways, for services with `spread`. The gateway that serves the first shard
// runs the operation, and asks the other gateways to carry out each step too.

// PeerGateways are the other gateways that serve the affected services, for the duration of one operation.
type PeerGateways interface {
	// Ask passes a request to the RemoteExecutor of each gateway and returns the responses of those that answer.
	Ask(Request) []Response
	// Gap returns an error if the results so far may not cover all connections, for example because a gateway has not
	// answered.
	Gap() error
}

// noGateways is the implementation of PeerGateways for an operation that involves no other gateway.
type noGateways struct{}

func (noGateways) Ask(Request) []Response { return nil }
func (noGateways) Gap() error             { return nil }

// Request asks another gateway to carry out a step. It identifies services and servers by name, because indexes and IDs may
// differ between gateways.
type Request struct {
	Operation Operation   `json:"operation"` // its timeout is the remaining time
	Step      gatewayStep `json:"step"`
	Services  []string    `json:"services"`
	Host      string      `json:"host,omitempty"` // of the server
}

// Response is the result of a Request.
type Response struct {
	Gateway    string            `json:"-"` // PeerGateways.Ask sets it
	StepResult gatewayStepResult `json:"found"`
	Error      string            `json:"error,omitempty"`
	TimedOut   bool              `json:"timed_out,omitempty"` // the error wraps ErrTimeout
}

// errorResponse turns a Response that reports a failure into an error.
type errorResponse struct{ response Response }

func (r errorResponse) Error() string {
	return "gateway " + r.response.Gateway + ": " + r.response.Error
}
func (r errorResponse) Is(target error) bool { return r.response.TimedOut && target == ErrTimeout }

func spreads(s *catalog.Service) bool { return s.Spreads }

// subjects returns the services whose state the operation changes.
func (o *runningOperation) subjects() []*catalog.Service {
	if isAboutService(o.Action) {
		return []*catalog.Service{o.group.Catalog()[o.target]}
	}
	return o.concerned()
}

// callGateways returns the other gateways whose connections matter. For a drain, these include the connections of all services
// that lead to the same address and port.
func (o *runningOperation) callGateways() PeerGateways {
	services := o.subjects()
	for _, s := range o.states() {
		if o.Action == servers.DrainServer && slices.ContainsFunc(s.ServerLocations(), o.isAtProgram) {
			services = append(services, s.Service)
		}
	}
	services = only(services, spreads)
	if len(services) == 0 || o.Call == nil {
		return noGateways{}
	}
	return o.Call(services)
}

func (o *runningOperation) isAtProgram(at catalog.Endpoints) bool {
	return slices.ContainsFunc(o.concerned(), func(s *catalog.Service) bool { return s.LocationOf(o.target).Overlaps(at) })
}

// host returns the host name or the address of the server, or "" if the operation is about a service.
func (o *runningOperation) host() string {
	if isAboutService(o.Action) {
		return ""
	}
	return hostName(o.concerned()[0].Servers[o.target])
}

func hostName(server catalog.Server) string {
	if server.IsReplica {
		return server.ClusterName()
	}
	return cmp.Or(server.HostName(), server.Address.String())
}

// aimAtReplica points the operation at the replica that the requesting gateway identified by host. The same replica may have a different
// name on this gateway.
func (o *runningOperation) aimAtReplica(host string) {
	if isAboutService(o.Action) {
		return
	}
	all := o.concerned()[0].Servers
	if i := slices.IndexFunc(all, func(x catalog.Server) bool { return x.IsReplica && x.ClusterName() == host }); i >= 0 {
		o.Name = strings.TrimSuffix(o.Name, all[o.target].Name) + all[i].Name
		o.target = i
	}
}

// gather carries out a step on all gateways concurrently and returns the combined result. A gateway that does not answer causes no error
// here, so that the others complete the operation. See withGap.
func (o *runningOperation) gather(ctx context.Context, what gatewayStep, services ...*catalog.Service) (gatewayStepResult, error) {
	var responses []Response
	var asking sync.WaitGroup
	asking.Go(func() { responses = o.askOthers(what, services) })
	sum, err := o.here(ctx, what, services)
	asking.Wait()
	for _, response := range responses {
		sum.add(response.StepResult)
		if err == nil && response.Error != "" {
			err = errorResponse{response}
		}
	}
	return sum, err
}

// everywhere is like gather, for a step without a result.
func (o *runningOperation) everywhere(ctx context.Context, what gatewayStep, services ...*catalog.Service) error {
	_, err := o.gather(ctx, what, services...)
	return err
}

// remainder is gather for a step that selects connections.
func (o *runningOperation) remainder(ctx context.Context, what gatewayStep, services ...*catalog.Service) (inventory.ConnSummary, error) {
	sum, err := o.gather(ctx, what, services...)
	return sum.Rest, err
}

// askOthers asks the other gateways to carry out a step for those of the given services that spread.
func (o *runningOperation) askOthers(what gatewayStep, services []*catalog.Service) []Response {
	request := Request{Operation: o.Operation, Step: what, Host: o.host()}
	request.Operation.Services = []string{o.subjects()[0].Name}
	request.Operation.Timeout = max(time.Until(o.deadline), time.Nanosecond) // 0 would mean the default
	for _, s := range only(services, spreads) {
		request.Services = append(request.Services, s.Name)
	}
	if len(request.Services) == 0 && !what.coversAllServices() {
		return nil
	}
	return o.gateways.Ask(request)
}

// mayHarmUnseen reports whether the operation could harm the clients of a gateway that missed its preparatory steps.
func (o *runningOperation) mayHarmUnseen() bool {
	switch o.Action {
	case servers.DrainServer:
		return slices.ContainsFunc(o.subjects(), encryptsForServers) // see probeOthers
	case servers.ThawService:
		return slices.ContainsFunc(o.subjects(), movesAtThaw)
	}
	return o.Action == servers.MaintServer || o.Action == servers.FreezeService
}

// withGap replaces the operation's summary with "unknown" if the command has taken effect, but not all gateways took part. err is the
// operation's result so far.
func (o *runningOperation) withGap(err error) error {
	gap := o.gateways.Gap()
	isInForce := err == nil || o.outcome.Unfinished
	if gap == nil || !isInForce {
		return err
	}
	o.outcome.Summary = "The result is unknown, because not all connections were seen. " +
		"Repeat the command when sttcp status shows a result for every shard."
	return o.unfinished(fmt.Errorf("its result is unknown: %w", gap))
}

// RemoteExecutor carries out the steps of an operation that another gateway runs. It is not safe for concurrent use.
type RemoteExecutor struct {
	runner *Runner
	last   *runningOperation // holds the joiner's tasks and the pacer
}

// Assist returns a RemoteExecutor for one operation. The caller must close it.
func (r *Runner) Assist() *RemoteExecutor {
	return &RemoteExecutor{runner: r, last: &runningOperation{}}
}

// Close cancels the joiner's tasks that are left from the operation. Otherwise clients would keep waiting if the coordinating
// gateway failed.
func (re *RemoteExecutor) Close() { re.last.endTasks() }

// Do carries out a step. An error means that this gateway cannot take part in the operation.
func (re *RemoteExecutor) Do(ctx context.Context, r Request) (Response, error) {
	if err := r.Step.check(r.Operation.Action, len(r.Services)); err != nil {
		return Response{}, err
	}
	targets, err := re.runner.findTargets(r.Operation)
	if err != nil {
		return Response{}, err
	}
	e := re.runner.newExecution(r.Operation, targets[0]) // askOthers limits the operation to one group
	e.aimAtReplica(r.Host)
	services := only(e.group.Catalog(), func(s *catalog.Service) bool { return s.Spreads && slices.Contains(r.Services, s.Name) })
	if len(services) != len(r.Services) || e.host() != r.Host {
		return Response{}, errors.New("its configuration has different services or servers")
	}
	if r.Step == stepAwaitDecision {
		return Response{}, e.awaitDecision(ctx, services)
	}
	e.tasks, e.pacer = re.last.tasks, re.last.pacer
	re.last = e
	f, err := e.here(ctx, r.Step, services)
	if err != nil {
		return Response{StepResult: f, Error: err.Error(), TimedOut: errors.Is(err, ErrTimeout)}, nil
	}
	return Response{StepResult: f}, nil
}

// awaitDecision waits until the deciding gateway's decision has arrived, and this gateway's data plane has applied its effects.
func (o *runningOperation) awaitDecision(ctx context.Context, services []*catalog.Service) error {
	lacksDecision := func(s *catalog.Service) bool {
		switch o.Action {
		case servers.FreezeService:
			return !o.now(s).IsFrozen
		case servers.ThawService:
			return o.now(s).IsFrozen
		case servers.ReadyServer:
			return o.server(s).AdminState != servers.Ready
		}
		return o.server(s).AdminState != servers.AdminState(o.Action)
	}
	return awaitStep(ctx, "until the decision has arrived", func() bool { return !slices.ContainsFunc(services, lacksDecision) })
}
