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

// Gateways are the other gateways that serve some services, for the time of one operation.
type Gateways interface {
	// Ask passes a request to the Assistant of each gateway, and returns the responses of those that answer.
	Ask(Request) []Response
	// Gap returns an error if the results so far may not cover all connections, for example because a gateway has not
	// answered.
	Gap() error
}

// alone is the implementation of Gateways for an operation that involves no other gateway.
type alone struct{}

func (alone) Ask(Request) []Response { return nil }
func (alone) Gap() error             { return nil }

// Request asks another gateway to carry out a step. It identifies services and servers by name, because indexes and IDs may
// differ between gateways.
type Request struct {
	Operation Operation `json:"operation"` // its timeout is the time that is left
	Step      step      `json:"step"`
	Services  []string  `json:"services"`
	Host      string    `json:"host,omitempty"` // of the server
}

// Response is the result of a Request.
type Response struct {
	Gateway  string `json:"-"` // Gateways.Ask sets it
	Found    found  `json:"found"`
	Error    string `json:"error,omitempty"`
	TimedOut bool   `json:"timed_out,omitempty"` // the error wraps ErrTimeout
}

// failure is a response with an error.
type failure struct{ response Response }

func (f failure) Error() string        { return "gateway " + f.response.Gateway + ": " + f.response.Error }
func (f failure) Is(target error) bool { return f.response.TimedOut && target == ErrTimeout }

func spreads(s *catalog.Service) bool { return s.Spreads }

// subjects returns the services whose state the operation changes.
func (e *execution) subjects() []*catalog.Service {
	if isAboutService(e.Action) {
		return []*catalog.Service{e.group.Catalog()[e.target]}
	}
	return e.concerned()
}

// callGateways returns the other gateways whose connections matter. For a drain, these include the connections of all services
// that lead to the same address and port.
func (e *execution) callGateways() Gateways {
	services := e.subjects()
	for _, s := range e.states() {
		if e.Action == servers.DrainServer && slices.ContainsFunc(s.ServerLocations(), e.isAtProgram) {
			services = append(services, s.Service)
		}
	}
	services = only(services, spreads)
	if len(services) == 0 || e.Call == nil {
		return alone{}
	}
	return e.Call(services)
}

func (e *execution) isAtProgram(at catalog.Location) bool {
	return slices.ContainsFunc(e.concerned(), func(s *catalog.Service) bool { return s.LocationOf(e.target).Overlaps(at) })
}

// host returns the host name or the address of the server, or "" if the operation is about a service.
func (e *execution) host() string {
	if isAboutService(e.Action) {
		return ""
	}
	server := e.concerned()[0].Servers[e.target]
	if server.IsReplica {
		return server.ClusterName()
	}
	return cmp.Or(server.HostName(), server.Address.String())
}

// aimAtReplica points the operation at the replica that the requesting gateway has identified by host. The same replica may
// have a different name on this gateway.
func (e *execution) aimAtReplica(host string) {
	if isAboutService(e.Action) {
		return
	}
	all := e.concerned()[0].Servers
	if i := slices.IndexFunc(all, func(x catalog.Server) bool { return x.IsReplica && x.ClusterName() == host }); i >= 0 {
		e.Name = strings.TrimSuffix(e.Name, all[e.target].Name) + all[i].Name
		e.target = i
	}
}

// gather carries out a step on all gateways at once, and returns the sum of what they have found. A gateway that does not answer
// causes no error here, so that the others complete the operation. See withGap.
func (e *execution) gather(ctx context.Context, what step, services ...*catalog.Service) (found, error) {
	var responses []Response
	var asking sync.WaitGroup
	asking.Go(func() { responses = e.askOthers(what, services) })
	sum, err := e.here(ctx, what, services)
	asking.Wait()
	for _, response := range responses {
		sum.add(response.Found)
		if err == nil && response.Error != "" {
			err = failure{response}
		}
	}
	return sum, err
}

// everywhere is like gather, for a step without a result.
func (e *execution) everywhere(ctx context.Context, what step, services ...*catalog.Service) error {
	_, err := e.gather(ctx, what, services...)
	return err
}

// remainder is gather for a step that selects connections.
func (e *execution) remainder(ctx context.Context, what step, services ...*catalog.Service) (inventory.Remainder, error) {
	sum, err := e.gather(ctx, what, services...)
	return sum.Rest, err
}

// askOthers has the other gateways carry out a step for those of some services that spread.
func (e *execution) askOthers(what step, services []*catalog.Service) []Response {
	request := Request{Operation: e.Operation, Step: what, Host: e.host()}
	request.Operation.Timeout = max(time.Until(e.deadline), time.Nanosecond) // 0 would mean the default
	for _, s := range only(services, spreads) {
		request.Services = append(request.Services, s.Name)
	}
	if len(request.Services) == 0 && !what.coversAllServices() {
		return nil
	}
	return e.gateways.Ask(request)
}

// mayHarmUnseen reports whether the operation could harm the clients of a gateway that has missed its preparatory steps.
func (e *execution) mayHarmUnseen() bool {
	switch e.Action {
	case servers.DrainServer:
		return slices.ContainsFunc(e.subjects(), encryptsForServers) // see probeOthers
	case servers.ThawService:
		return slices.ContainsFunc(e.subjects(), movesAtThaw)
	}
	return e.Action == servers.MaintServer || e.Action == servers.FreezeService
}

// withGap replaces the operation's summary by "unknown" if the command has taken effect, but not all gateways have taken
// part. err is the operation's result so far.
func (e *execution) withGap(err error) error {
	gap := e.gateways.Gap()
	isInForce := err == nil || e.outcome.Unfinished
	if gap == nil || !isInForce {
		return err
	}
	e.outcome.Summary = "The result is unknown, because not all connections were seen. " +
		"Repeat the command when sttcp status has an answer for each shard."
	return e.unfinished(fmt.Errorf("its result is unknown: %w", gap))
}

// Assistant carries out the steps of an operation that another gateway runs. It is not safe for concurrent use.
type Assistant struct {
	runner *Runner
	last   *execution // has the tasks
}

// Assist returns the assistant for one operation. The caller must close it.
func (r *Runner) Assist() *Assistant { return &Assistant{runner: r, last: &execution{}} }

// Close cancels the joiner's tasks that are left from the operation. Otherwise clients would keep waiting if the coordinating
// gateway failed.
func (a *Assistant) Close() { a.last.endTasks() }

// Do carries out a step. An error means that this gateway cannot take part in the operation.
func (a *Assistant) Do(ctx context.Context, r Request) (Response, error) {
	if err := r.Step.check(r.Operation.Action, len(r.Services)); err != nil {
		return Response{}, err
	}
	e, err := a.runner.newExecution(r.Operation)
	if err != nil {
		return Response{}, err
	}
	e.aimAtReplica(r.Host)
	services := only(e.group.Catalog(), func(s *catalog.Service) bool { return s.Spreads && slices.Contains(r.Services, s.Name) })
	if len(services) != len(r.Services) || e.host() != r.Host {
		return Response{}, errors.New("its configuration has other services or servers")
	}
	if r.Step == stepAwaitDecision {
		return Response{}, e.awaitDecision(ctx, services)
	}
	e.tasks = a.last.tasks
	a.last = e
	f, err := e.here(ctx, r.Step, services)
	if err != nil {
		return Response{Found: f, Error: err.Error(), TimedOut: errors.Is(err, ErrTimeout)}, nil
	}
	return Response{Found: f}, nil
}

// awaitDecision waits until the deciding gateway's decision has arrived, and this gateway's data plane has got its effects.
func (e *execution) awaitDecision(ctx context.Context, services []*catalog.Service) error {
	lacksDecision := func(s *catalog.Service) bool {
		switch e.Action {
		case servers.FreezeService:
			return !e.now(s).IsFrozen
		case servers.ThawService:
			return e.now(s).IsFrozen
		case servers.ReadyServer:
			return e.server(s).AdminState != servers.Ready
		}
		return e.server(s).AdminState != servers.AdminState(e.Action)
	}
	return awaitStep(ctx, "until the decision has arrived", func() bool { return !slices.ContainsFunc(services, lacksDecision) })
}
