// Package ops carries out operators' commands: drain, maint, ready, promote and discard for a server (server.go), freeze and
// thaw for a service (service.go), and kill and failover for connections (connection.go).
//
// An operation submits the command to the servers' state machine (see Group), and then
// polls until the command has taken full effect. A drain, for example, waits until no connection needs the server. The work
// on connections and health checks is divided into steps (step.go), because with `spread` every gateway must do it
// (gateways.go). A server can belong to several groups, and then the operation has one part for each (parts.go).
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
	"sttcp/proxy/servers/health"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

var (
	// ErrUnknown means that the configuration has nothing with the given name.
	ErrUnknown = errors.New("not configured")
	// ErrAmbiguous means that a server's name must be qualified with its service.
	ErrAmbiguous = errors.New("the name is ambiguous")
	// ErrTimeout means that an operation did not complete in time.
	ErrTimeout = errors.New("timed out")
	// ErrReplaced means that the gateway lost its lease before the voters had stored a command.
	ErrReplaced = errors.New("the gateway has lost its lease, and the command may have been undone; see sttcp status, and repeat it")
)

// Group is the controller's interface to a group of services that share the same servers. Its methods may be called concurrently.
type Group interface {
	// Catalog returns the services as they are now.
	Catalog() catalog.Group
	// State returns the state of the services, by their index, after all events that were reported before the call.
	State() []*state.Service
	// Health returns the health checks of the service at the given index.
	Health(service int) *health.Monitor
	// Loads counts the inventory's connections, by the indexes of service and server.
	Loads(connections *inventory.Inventory) [][]servers.ConnCounts
	// Do submits a command to the group. If the command needs a confirmation that the operator has not given, the result contains only the
	// cost. loads covers all services of the group. closesSome means that the command may close connections, and therefore always needs
	// confirmation.
	Do(operation servers.Operation, loads [][]servers.ConnCounts, closesSome bool) (GroupResult, error)
	// Assign gives the joiner a task for the service at the given index, until the caller calls end. A service has only one task at a time.
	Assign(service int, task state.JoinTask) (end func(), err error)
	// IsStored reports whether the last command is durable, so that it would survive a takeover or a restart. It returns
	// ErrReplaced if another gateway's decisions have replaced the command before that.
	IsStored() (bool, error)
	// WhereActive returns a hint that tells the operator of a standby which gateway accepts commands for the group.
	WhereActive() string
}

// GroupResult is a group's response to a command.
type GroupResult struct {
	Cost     []string // what clients or servers lose, in sentences
	FreezeID string   // of the freeze that the command started
	// Returned is nil unless the command has started to bring a stale server back. When that has finished or is cancelled,
	// the channel delivers the connections that were closed because the server could not join them.
	Returned <-chan inventory.ConnSummary
}

// DataPlane is the part of the data plane that operations use.
type DataPlane interface {
	Lookup(conn.ID) (conn.Conn, bool)
	Progress(conn.ID) (conn.StreamState, bool)
	SendCommand(conn.ID, conn.Command) error
	Doubt(servers ...uint16)
	MarkSafeToCopy(service uint16)
	IsSafeToCopy(service uint16) bool
}

// Runner runs the operations of a gateway. Its methods may be called concurrently.
type Runner struct {
	groups []Group
	source inventory.ConnSources
	plane  DataPlane

	freezeCompletions sync.Map // maps a service's ID to the time.Time at which its last freeze completed
}

// NewRunner returns the runner for all groups of a gateway.
func NewRunner(groups []Group, source inventory.ConnSources, plane DataPlane) *Runner {
	return &Runner{groups: groups, source: source, plane: plane}
}

// Operation is an operator's command about a service or a server.
type Operation struct {
	Action    servers.Action `json:"action"`
	Name      string         `json:"name"` // of the service or the server; a server's name can be SERVICE/SERVER
	Confirmed bool           `json:"confirmed,omitempty"`
	Copied    bool           `json:"copied,omitempty"` // see servers.Operation, also for the next four
	Source    string         `json:"source,omitempty"`
	FreezeIDs []string       `json:"freeze_ids,omitempty"`
	Limit     time.Duration  `json:"limit,omitempty"`
	IsPreview bool           `json:"preview,omitempty"`
	// Services limits the operation to the groups of these services. If it is empty, there is no limit.
	Services []string `json:"services,omitempty"`
	// ResetsBlockers makes a freeze reset the connections that are still busy at its timeout, instead of failing.
	ResetsBlockers bool `json:"resets_blockers,omitempty"`
	// ClosesStreams makes a drain reset the WebSockets and event streams that cannot move, spread over its timeout.
	ClosesStreams bool `json:"closes_streams,omitempty"`
	// Timeout limits how long the operation waits for connections to become idle, join, move or end. If it is 0, DefaultTimeout applies,
	// and a drain does not wait for a service with one leg and no session, whose connections can never leave their server.
	Timeout  time.Duration  `json:"timeout,omitempty"`
	Progress func(Progress) `json:"-"` // is never called concurrently, or after Runner.Run has returned; may be nil
	// Call returns the other gateways that serve the given services that spread. It is nil without a cluster.
	Call func([]*catalog.Service) PeerGateways `json:"-"`
}

// Names reports whether the operation names a service, or one of its servers.
func (o Operation) Names(s *catalog.Service) bool {
	if isAboutService(o.Action) {
		return s.Name == o.Name
	}
	for server := range s.Servers {
		if s.IsNamed(server, o.Name) {
			return true
		}
	}
	return false
}

// covers reports whether Services includes a group.
func (o Operation) covers(g catalog.Group) bool {
	return len(o.Services) == 0 || slices.ContainsFunc(g, func(s *catalog.Service) bool { return slices.Contains(o.Services, s.Name) })
}

// LongestDefaultTimeout is the highest result of DefaultTimeout.
const LongestDefaultTimeout = 30 * time.Second

// DefaultTimeout returns the default of Operation.Timeout. It is shorter for operations during which clients wait.
func DefaultTimeout(action servers.Action) time.Duration {
	if isAboutService(action) {
		return 10 * time.Second
	}
	return LongestDefaultTimeout
}

func isAboutService(action servers.Action) bool {
	return action == servers.FreezeService || action == servers.ThawService
}

// runningOperation holds the state of an Operation in progress.
type runningOperation struct {
	Operation
	*Runner
	group    Group
	target   int       // index of the server or the service in the group
	deadline time.Time // for the waits that depend on clients or servers
	outcome  Outcome
	gateways PeerGateways // nil in a RemoteExecutor
	tasks    []func()     // each ends a task of the joiner, see assign
	pacer    resetPacer   // see closeStreams
	// awaitOtherGroups waits until the operation has called it in all groups, or has ended there. It is nil in a RemoteExecutor.
	awaitOtherGroups func()
}

// Run carries out an operation and waits until it has taken full effect. If a required confirmation is missing, Run changes nothing,
// and the error describes the consequences. After an error, Outcome.Unfinished reports whether the command was applied anyway.
func (r *Runner) Run(ctx context.Context, o Operation) (Outcome, error) {
	targets, err := r.findTargets(o)
	if err != nil {
		return Outcome{}, err
	}
	var parts []Part
	var pending sync.WaitGroup
	for _, t := range targets {
		pending.Add(1)
		arrive := sync.OnceFunc(pending.Done)
		parts = append(parts, func(o Operation) (Outcome, error) {
			if !o.IsPreview {
				defer arrive()
			}
			if len(targets) > 1 && !t.group.Catalog().NamesStateful(t.index, o.Name) { // the copy is about another group's data
				o.Copied, o.Source, o.FreezeIDs = false, "", nil
			}
			e := r.newExecution(o, t)
			e.awaitOtherGroups = func() {
				arrive()
				pending.Wait()
			}
			err := e.run(ctx)
			return e.outcome, err
		})
	}
	return RunParts(o, parts)
}

// run carries out the operation in one group.
func (o *runningOperation) run(ctx context.Context) (err error) {
	if o.isStandby() {
		return fmt.Errorf("%s %s: this gateway is a standby: %s", o.Action, o.Name, o.group.WhereActive())
	}
	o.gateways = o.callGateways()
	if o.IsPreview {
		return o.preview(ctx)
	}
	before := o.group.Catalog()
	switch o.Action {
	case servers.FreezeService:
		err = o.freeze(ctx)
	case servers.ThawService:
		err = o.thaw(ctx)
	case servers.DrainServer:
		err = o.drain(ctx)
	case servers.MaintServer:
		err = o.withdraw(ctx)
	case servers.ReadyServer:
		err = o.ready(ctx)
	case servers.PromoteServer:
		err = o.promote(ctx)
	case servers.DiscardServer:
		err = o.discard(ctx)
	}
	if err == nil && o.group.Catalog().IsStateful() {
		err = o.awaitStored(ctx)
	}
	if err == nil && !isAboutService(o.Action) && hasMoved(before[0], o.target) {
		err = o.unfinished(fmt.Errorf("the host name of server %s now resolves to a different address; repeat the command", o.Name))
		o.outcome.Summary = "" // the summary would mix up both addresses
	}
	return o.withGap(err)
}

// preview returns the error with which the group would refuse the operation. A server that has received a copy may still be
// starting, so that case cannot be judged in advance.
func (o *runningOperation) preview(ctx context.Context) error {
	if o.Copied {
		return nil
	}
	_, err := o.enforce(ctx)
	return err
}

// hasMoved reports whether the server at the given index has a different address from the one in an earlier description of its service.
func hasMoved(was *catalog.Service, server int) bool {
	return was.Latest().ServerAddr(server) != was.ServerAddr(server)
}

// awaitStored waits until the command is durable. In a cluster, a takeover would lose a command that the voters have not
// stored.
func (o *runningOperation) awaitStored(ctx context.Context) error {
	var err error
	isDecided := func() (isStored bool) {
		isStored, err = o.group.IsStored()
		return isStored || err != nil
	}
	if timeout := awaitStep(ctx, "until the command is stored", isDecided); timeout != nil {
		return o.unfinished(timeout)
	}
	if err != nil {
		return fmt.Errorf("%s %s: %w", o.Action, o.Name, err)
	}
	return nil
}

func (r *Runner) newExecution(o Operation, t target) *runningOperation {
	e := &runningOperation{Operation: o, Runner: r, group: t.group, target: t.index}
	e.restartTimeout()
	return e
}

// now returns the current state of one of the group's services.
func (o *runningOperation) now(s *catalog.Service) *state.Service { return o.group.State()[s.Index] }

func (o *runningOperation) isStandby() bool { return o.group.State()[0].IsStandby }

// inventory returns a new inventory of some of the group's services.
func (o *runningOperation) inventory(services ...*catalog.Service) *inventory.Inventory {
	all := o.group.State()
	var chosen []*state.Service
	for _, s := range services {
		chosen = append(chosen, all[s.Index])
	}
	return o.source.Full(chosen)
}

// command returns the operation in the form that the group expects.
func (o *runningOperation) command() servers.Operation {
	return servers.Operation{
		Action: o.Action, Target: o.target, Name: o.Name, Confirmed: o.Confirmed,
		Copied: o.Copied, Source: o.Source, FreezeIDs: o.FreezeIDs, Limit: o.Limit, IsPreview: o.IsPreview,
	}
}

// enforce passes the command to the group, reports its cost, and waits until the other gateways have applied it.
func (o *runningOperation) enforce(ctx context.Context) (GroupResult, error) {
	counted, err := o.gather(ctx, stepCount, o.group.Catalog()...)
	if err != nil && !o.Confirmed {
		return GroupResult{}, fmt.Errorf("%s %s: the cost for SSH and FTP connections is unknown: %w. Use --yes to proceed", o.Action, o.Name, err)
	}
	gap := o.gateways.Gap()
	if gap != nil && o.mayHarmUnseen() && !o.Confirmed {
		return GroupResult{}, fmt.Errorf("%s %s: nothing has changed, because the cost is unknown: %w. Use --yes to proceed",
			o.Action, o.Name, gap)
	}
	costForClients, closesSome := o.costForClients(counted.Losses)
	var result GroupResult
	_ = awaitStep(ctx, "for an earlier decision", func() bool { // after a timeout, err has the reason
		result, err = o.group.Do(o.command(), counted.loadsOf(o.group.Catalog()), closesSome)
		return !errors.Is(err, servers.ErrStoring)
	})
	cost := slices.Concat(result.Cost, costForClients)
	switch {
	case errors.Is(err, servers.ErrUnconfirmed):
		return result, fmt.Errorf("%w. %s Use --yes to confirm", err, strings.Join(cost, " "))
	case err != nil || o.IsPreview:
		return result, err
	}
	if gap != nil && len(cost) > 0 {
		cost = append(cost, fmt.Sprintf("These numbers may be too low: %v.", gap))
	}
	o.outcome.Cost = cost
	o.outcome.FreezeID = result.FreezeID
	o.report(Progress{Cost: cost})
	o.askOthers(stepAwaitDecision, o.subjects())
	return result, nil
}

func (o *runningOperation) report(p Progress) {
	if o.Progress != nil {
		o.Progress(p)
	}
}

// unfinished marks the operation as unfinished if err is not nil, and wraps err to say so.
func (o *runningOperation) unfinished(err error) error {
	if err == nil {
		return nil
	}
	o.outcome.Unfinished = true
	return fmt.Errorf("the command has taken effect; %w", err)
}

// conclude adds a sentence to the summary of the outcome, and the connections that it mentions.
func (o *runningOperation) conclude(rest inventory.ConnSummary, format string, args ...any) {
	o.outcome.Remaining = append(o.outcome.Remaining, rest.List()...)
	o.outcome.Summary = strings.TrimSpace(o.outcome.Summary + " " + fmt.Sprintf(format, args...))
}

// only returns the services for which a condition holds.
func only(services []*catalog.Service, holds func(*catalog.Service) bool) []*catalog.Service {
	return slices.DeleteFunc(slices.Clone(services), func(s *catalog.Service) bool { return !holds(s) })
}

// restartTimeout resets the operation's deadline, so that the next phase gets the full timeout. An operation calls it at most
// twice.
func (o *runningOperation) restartTimeout() {
	timeout := cmp.Or(o.Timeout, DefaultTimeout(o.Action))
	if o.Limit > 0 { // clients are already waiting while a freeze is being prepared
		timeout = min(timeout, o.Limit)
	}
	o.deadline = time.Now().Add(timeout)
}

// overrides reports whether the operator has confirmed that the operation should proceed despite a timeout.
func (o *runningOperation) overrides(err error) bool {
	return o.Confirmed && errors.Is(err, ErrTimeout)
}
