package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"time"

	"sttcp/configs"
	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/servers"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/streams/join"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// This file implements the operator's commands on a server. "The server" always means the one that the command names.
//
//   - drain stops sending new connections to the server, waits until no connection needs it, and reports whether it is safe to
//     stop the server's program and its machine.
//   - maint takes the server out at once, which closes the connections that no other server can continue. It is implemented by
//     withdraw, which is also the first part of a drain.
//   - ready puts the server back into service, and waits until it has joined the open connections. A stale server (one that has
//     missed writes) or a diverged one (its responses have differed) first needs a copy of the data, made during a freeze.
//   - promote makes a stale server the primary, although it is missing data.
//   - discard makes a diverged server stale, so that it gets no more requests.
//
// The decisions are made by the group, the state machine of the services that share these servers. A command checks its
// preconditions, submits itself to the group, waits for the effect, and reports the outcome. It uses these helpers from other
// files:
//
//   - enforce counts the affected connections, submits the command, and waits until the other gateways have applied it.
//   - everywhere runs a step (step.go) on each gateway that serves the given services, including this one.
//   - remainder does the same for a step that lists connections, and returns the combined list.
//   - awaitNone repeats remainder until the list is empty or the deadline has passed.
//   - conclude adds a sentence and a list of connections to the report for the operator. It does not end the operation.
//   - unfinished wraps an error to say that the command has taken effect nevertheless.
//
// The functions whose names begin with "why" are the filters behind those lists (inventory.Selector). Each returns the reason why
// a connection belongs on the list, as a phrase for the operator, or "" if it does not.

// concerned returns the services that the operation concerns.
func (o *runningOperation) concerned() catalog.Group {
	return o.group.Catalog().Concerned(o.target, o.Name)
}

// namesStateful reports whether the operation names the server of a stateful service.
func (o *runningOperation) namesStateful() bool {
	return o.group.Catalog().NamesStateful(o.target, o.Name)
}

// server returns the current state of the server for a service.
func (o *runningOperation) server(s *catalog.Service) state.Server { return o.now(s).States[o.target] }

// isStale reports whether the server is stale for a service that the operation names.
func (o *runningOperation) isStale() bool {
	return slices.ContainsFunc(o.group.State(), func(s *state.Service) bool {
		server := s.States[o.target]
		return s.IsNamed(o.target, o.Name) && server.State == servers.Stale && !server.IsOfOtherService
	})
}

func isStateless(s *catalog.Service) bool { return !s.Config.Stateful }
func hasSession(s *catalog.Service) bool  { return s.Config.HasSession() }

func encryptsForServers(s *catalog.Service) bool { return s.Config.EncryptsForServers() }
func replacesBackup(s *catalog.Service) bool     { return s.Config.Traits().ReplacesBackup }

// outlivesServers reports whether a service's connections are meant to survive a server's shutdown.
func outlivesServers(s *catalog.Service) bool {
	return s.Config.Legs == 2 || s.Config.HasSession() || s.Config.IsFTP()
}

// awaited returns the services whose connections the operation waits for. With an explicit timeout, it waits for all
// services. Otherwise it waits only for the services that isAwaited selects.
func (o *runningOperation) awaited(services []*catalog.Service, isAwaited func(*catalog.Service) bool) []*catalog.Service {
	if o.Timeout != 0 {
		return services
	}
	return only(services, isAwaited)
}

// withdraw submits a drain or maint to the group and waits for the group's decision. It does not wait for connections.
func (o *runningOperation) withdraw(ctx context.Context) error {
	if isUrgent := o.Action == servers.MaintServer && o.Confirmed; !isUrgent {
		if err := o.everywhere(ctx, stepProbe, o.concerned()...); err != nil {
			return err
		}
	}
	if _, err := o.enforce(ctx); err != nil {
		return err
	}
	hasDecided := func() bool { return !o.group.State()[0].IsDeciding }
	if err := awaitStep(ctx, "until another server has replaced "+o.Name, hasDecided); err != nil {
		return o.unfinished(err)
	}
	if o.namesStateful() && !o.isStale() {
		return fmt.Errorf("%s %s: the command was cancelled: %w", o.Action, o.Name, servers.ErrLastServer)
	}
	return nil
}

// probeFor is how long probeOthers waits for another answer. It covers a second probe.
const probeFor = 1500 * time.Millisecond

// probeOthers checks that the other servers still have the legs that must continue this server's connections. It waits as
// long as answers keep coming. If a leg stays silent, the data plane keeps using the drained server for that connection. The
// worker has no such fallback, so a silent leg of the worker is an error.
func (o *runningOperation) probeOthers(ctx context.Context, services []*catalog.Service) error {
	services = only(services, func(s *catalog.Service) bool { return s.Config.Legs == 2 })
	var others []uint16
	for _, s := range services {
		for i, other := range o.now(s).States {
			if i != o.target && other.IsUp() {
				others = append(others, s.Servers[i].ID)
			}
		}
	}
	if len(others) == 0 {
		return nil
	}
	o.plane.Doubt(others...)
	hasWorkers := slices.ContainsFunc(services, encryptsForServers)
	fewest, ofWorkers := math.MaxInt, 0
	answeredAt, walkedAt := time.Now(), time.Now()
	for fewest > 0 && time.Since(answeredAt) < probeFor {
		if !inventory.Pause(ctx, walkedAt) {
			return context.Cause(ctx)
		}
		walkedAt = time.Now()
		unheard := o.countSuspect(others)
		if hasWorkers {
			ofWorkers = o.countSuspectOfWorkers(others)
		}
		if unheard+ofWorkers < fewest && walkedAt.Before(o.deadline) {
			answeredAt = walkedAt
		}
		fewest = min(fewest, unheard+ofWorkers)
	}
	if ofWorkers > 0 && !o.Confirmed {
		return fmt.Errorf("%s %s: %w: on %d connections of the worker, another server has not answered a probe, so they could end. "+
			"Use --yes to proceed",
			o.Action, o.Name, servers.ErrUnconfirmed, ofWorkers)
	}
	return nil
}

// countSuspect counts the client connections on which one of the given servers has yet to answer a probe.
func (o *runningOperation) countSuspect(ids []uint16) (unheard int) {
	o.source.Table.CountByClass(func(c conn.Conn, n int) {
		if !c.IsDirect && awaitsAnswer(c, ids) {
			unheard += n
		}
	})
	return unheard
}

// countSuspectOfWorkers is countSuspect for the workers' connections to servers. An error is counted as one such connection.
func (o *runningOperation) countSuspectOfWorkers(ids []uint16) (unheard int) {
	err := o.source.Table.Connections(func(c conn.Conn) bool {
		if c.IsDirect && awaitsAnswer(c, ids) {
			unheard++
		}
		return true
	})
	if err != nil {
		unheard++
	}
	return unheard
}

func awaitsAnswer(c conn.Conn, ids []uint16) bool {
	return slices.ContainsFunc(c.Legs, func(l conn.Leg) bool { return l.IsSuspect && l.IsOpen() && slices.Contains(ids, l.Server) })
}

var errNeededElsewhere = errors.New("a connection of another service needs the server, or one has just begun to need it")

// drain stops sending new connections to the server and waits until no connection needs it.
func (o *runningOperation) drain(ctx context.Context) error {
	if err := o.withdraw(ctx); err != nil {
		return err
	}
	all := o.concerned()
	isReady := func(s *catalog.Service) bool { return o.server(s).AdminState == servers.Ready }
	drained := slices.DeleteFunc(slices.Clone(all), isReady)
	if err := o.everywhere(ctx, stepLeaveIdle, all...); err != nil {
		return o.unfinished(err)
	}
	awaited := o.awaited(all, outlivesServers)
	pending := selectNeedsServer
	if o.ClosesStreams {
		pending = stepCloseStreams
	}
	_, waitErr := o.awaitNone(ctx, "until no connection needs "+o.Name, pending, awaited...)
	if waitErr != nil && !errors.Is(waitErr, ErrTimeout) {
		return o.unfinished(waitErr)
	}
	o.awaitOtherGroups() // the conclusion covers their connections too
	rest, err := o.remainder(ctx, selectNeedsProgram)
	switch {
	case err != nil:
		return o.unfinished(err)
	case slices.ContainsFunc(drained, isReady):
		return fmt.Errorf("drain %s: another command has made the server ready again, so it is not safe to stop it", o.Name)
	case rest.Count() == 0:
		return o.concludeDrain(ctx)
	case waitErr == nil && len(awaited) == len(all):
		waitErr = errNeededElsewhere
	}
	o.conclude(rest, "It is not safe to stop %s yet: these connections would be lost. "+
		"To wait for them, repeat the command with --timeout.", o.Name)
	if left, err := o.gather(ctx, selectNeedsServer, all...); err == nil && left.Streams > 0 && !o.ClosesStreams {
		o.conclude(inventory.ConnSummary{}, "--close-streams would reset the WebSockets and event streams among them (%d).", left.Streams)
	}
	return o.unfinished(waitErr)
}

// concludeDrain reports what the operator may stop, now that no connection needs the server's program.
func (o *runningOperation) concludeDrain(ctx context.Context) error {
	const onlyProgram = "No connection needs the process on %s, so you may stop that process. Do not stop its machine: "
	rest, err := o.remainder(ctx, selectNeedsMachine)
	switch others := o.readyOnMachine(); {
	case err != nil:
		return o.unfinished(err)
	case len(others) > 0:
		o.conclude(rest, onlyProgram+"first drain %s at the same address.", o.Name, strings.Join(others, ", "))
	case rest.Count() > 0:
		o.conclude(rest, onlyProgram+"these connections use other processes on the same address.", o.Name)
	default:
		o.conclude(rest, "No connection needs %s: it is safe to stop it.", o.Name)
	}
	return nil
}

// isOnMachine reports whether any service's server has the address of the operation's server.
func (o *runningOperation) isOnMachine(other catalog.Server) bool {
	return other.Address.IsValid() && slices.ContainsFunc(o.concerned(), func(s *catalog.Service) bool {
		return s.Servers[o.target].Address == other.Address
	})
}

// readyOnMachine returns SERVICE/SERVER of the servers that have the server's address under another name, and can still get new connections.
func (o *runningOperation) readyOnMachine() (names []string) {
	name := o.group.Catalog().ServerName(o.target)
	for _, s := range o.states() {
		for i, other := range s.Servers {
			if other.Name != name && o.isOnMachine(other) && s.States[i].AdminState == servers.Ready {
				names = append(names, s.FullName(i))
			}
		}
	}
	return names
}

// leaveIdle drops the server's legs of idle connections that the other server can continue. Otherwise those clients would receive the
// server's shutdown message when it stops. Busy connections leave the server at their next request.
func (o *runningOperation) leaveIdle(ctx context.Context, services []*catalog.Service) error {
	services = only(services, func(s *catalog.Service) bool { return s.Config.DrainDropsIdleLegs() })
	if len(services) > 0 && !wait.Sleep(ctx, inventory.RestFor) { // after this pause, a connection that has just received its last response is idle
		return context.Cause(ctx)
	}
	var sendErr error
	err := o.inventory(services...).Each(func(c inventory.Connection) {
		if !c.HasTwoLegs() || !c.IsAtRest() || o.whyNeedsServer(c) != "" {
			return
		}
		now, exists := o.plane.Progress(c.ID)
		for i, leg := range now.Legs {
			if exists && leg.Up && leg.Server == c.Service.Servers[o.target].ID {
				sendErr = cmp.Or(sendErr, o.plane.SendCommand(c.ID, conn.ForLeg(conn.CommandLeave, i)))
			}
		}
	})
	return cmp.Or(err, sendErr)
}

// riskOf returns what a connection risks if the server stops now. It ignores three risks. ServiceUnverified is either accepted
// by the configuration, or resolved by the group before a server leaves. Closing does not matter, because a closing
// connection fails over like an open one. Pending occurs with each response of a busy connection, and a failover waits for its end.
func (o *runningOperation) riskOf(c inventory.Connection) inventory.Risk {
	return c.Risk(c.Service.Servers[o.target].ID, toleratedAtStop...)
}

var toleratedAtStop = []inventory.RiskKind{inventory.ServiceUnverified, inventory.Closing, inventory.Pending}

// whyNeedsServer returns why a connection would be lost if the server stopped, or "" if it would survive.
func (o *runningOperation) whyNeedsServer(c inventory.Connection) string {
	return c.Explain(o.riskOf(c))
}

// whyNeedsProgram is like whyNeedsServer, but covers all services. A service that the operation does not name may use the
// same address and port, and would suffer too when the server's process stops.
func (o *runningOperation) whyNeedsProgram(c inventory.Connection) string {
	concerned := o.concerned()
	if slices.Contains(concerned, c.Service.Service) {
		return o.whyNeedsServer(c)
	}
	for _, leg := range c.Legs {
		at := catalog.Endpoints{Addresses: []netip.Addr{leg.Addr.Addr()}, Ports: []configs.PortRange{{First: leg.Addr.Port(), Last: leg.Addr.Port()}}}
		if i := c.Service.Find(leg.Server); i >= 0 {
			at = c.Service.LocationOf(i)
		}
		isRemovedInWorker := c.Service == state.Removed && !leg.Addr.IsValid() // a worker does not list addresses
		isAtProgram := slices.ContainsFunc(concerned, func(s *catalog.Service) bool {
			return s.LocationOf(o.target).Overlaps(at) || isRemovedInWorker && s.Config.HasOwnLegs()
		})
		if risk := c.Risk(leg.Server, toleratedAtStop...); isAtProgram && leg.IsOpen() && risk.Exists() {
			return "it uses the same address and port, and " + risk.Sentence()
		}
	}
	return ""
}

// whyNeedsMachine returns why a connection would be lost if all servers at this server's address stopped, or "".
func (o *runningOperation) whyNeedsMachine(c inventory.Connection) string {
	isOnMachine := func(leg conn.Leg) bool {
		i := c.Service.Find(leg.Server)
		return i >= 0 && o.isOnMachine(c.Service.Servers[i])
	}
	hasLegElsewhere := slices.ContainsFunc(c.Legs, func(leg conn.Leg) bool { return leg.IsOpen() && !isOnMachine(leg) })
	for _, leg := range c.Legs {
		if leg.IsOpen() && isOnMachine(leg) && (!hasLegElsewhere || c.Risk(leg.Server, toleratedAtStop...).Exists()) {
			return "it needs the server " + c.Service.ServerOf(leg)
		}
	}
	return ""
}

// affectedConns counts the connections of a service that have a leg at the server.
type affectedConns struct {
	All        int `json:"all"`
	Closed     int `json:"closed"`
	Unverified int `json:"unverified"`
}

func (o *runningOperation) withdrawsServer() bool {
	return o.Action == servers.MaintServer || o.Action == servers.DrainServer
}

// countLosses returns the losses for each service in the inventory, by name, if the operation withdraws the server.
func (o *runningOperation) countLosses(connections *inventory.Inventory) (map[string]affectedConns, error) {
	if !o.withdrawsServer() {
		return nil, nil
	}
	counts := map[string]affectedConns{}
	for _, s := range connections.Services {
		counts[s.Name] = affectedConns{}
	}
	add := func(c inventory.Connection, n int) {
		if c.State == conn.StateOpening || !c.HasOpenLeg(c.Service.Servers[o.target].ID) {
			return
		}
		sum := counts[c.Service.Name]
		sum.All += n
		if risk := o.riskOf(c); risk.Kind.IsUnverified() { // a session may avert the loss, but cannot promise that
			sum.Unverified += n
		} else if risk.Exists() {
			sum.Closed += n
		}
		counts[c.Service.Name] = sum
	}
	mayHaveBridges := false // only a scan of the table finds their servers
	connections.CountByClass(func(c conn.Conn, n int) {
		if s := connections.Service(c.Service); s != nil {
			add(inventory.Connection{Conn: c, Service: s}, n)
			mayHaveBridges = mayHaveBridges || s.Resumes() && c.HasPrimary() && c.Legs[c.Primary].WasReset()
		}
	})
	if !mayHaveBridges {
		return counts, nil
	}
	return counts, connections.Each(func(c inventory.Connection) {
		if c.Joins.HasBridge {
			add(c, 1)
		}
	})
}

// costForClients describes the effect on connections that lose their leg immediately, and reports whether any of them may be
// closed. A maint affects all of the server's connections in this way; a drain affects only those of stateful services.
func (o *runningOperation) costForClients(counts map[string]affectedConns) (cost []string, closesSome bool) {
	if !o.withdrawsServer() {
		return nil, false
	}
	for _, s := range o.concerned() {
		if sum := counts[s.Name]; o.Action == servers.MaintServer && isStateless(s) || sum.All > 0 && s.Config.Stateful {
			cost = append(cost, describeLosses(s, o.target, sum))
			closesSome = closesSome || sum.Closed+sum.Unverified > 0
		}
	}
	return cost, closesSome
}

// describeLosses returns what the connections of a service lose with their legs at a server.
func describeLosses(s *catalog.Service, server int, n affectedConns) string {
	text := fmt.Sprintf("Service %s: %d connections continue without %s", s.Name, n.All-n.Closed, s.Servers[server].Name)
	if n.Unverified > 0 {
		text += fmt.Sprintf(", but %d of them are unverified, and may end or receive wrong bytes", n.Unverified)
	}
	if s.Config.Traits().MovesOnFailure && n.Closed > 0 {
		return text + fmt.Sprintf("; %d are cut off from it, and closed unless another server can continue them. "+
			"To move them safely, first run sttcp server drain %s.", n.Closed, s.FullName(server))
	}
	if s.Config.Traits().MovesOnDrain && n.Closed > 0 {
		return text + fmt.Sprintf("; %d are closed, because maint moves none. To move them, first run sttcp server drain %s.",
			n.Closed, s.FullName(server))
	}
	return text + fmt.Sprintf("; %d that no other server can continue are closed.", n.Closed)
}

// promote makes the server primary even though it is missing data.
func (o *runningOperation) promote(ctx context.Context) error {
	if _, err := o.enforce(ctx); err != nil {
		return err
	}
	isInSync := func() bool { return !o.isStale() }
	return o.unfinished(awaitStep(ctx, "until "+o.Name+" is in sync", isInSync))
}

// ready puts the server back into service and waits until it has joined the connections that it can join.
func (o *runningOperation) ready(ctx context.Context) (err error) {
	defer func() { err = o.withFrozen(err) }()
	if err := o.awaitHealthy(ctx); err != nil {
		return err
	}
	if err := o.checkCopy(); err != nil {
		return err
	}
	if err := o.withdrawDiverged(ctx); err != nil {
		return err
	}
	if err := o.bringBack(ctx); err != nil {
		return err
	}
	if err := o.confirmUp(ctx); err != nil {
		return o.unfinished(err)
	}
	if err := o.awaitBackups(ctx); err != nil {
		return o.unfinished(err)
	}
	return o.unfinished(o.confirmUp(ctx)) // the servers may have diverged in the meantime
}

// isFrozenForCopy reports whether the operator has copied a frozen service's data to the server, which was missing it.
func (o *runningOperation) isFrozenForCopy(s *catalog.Service) bool {
	lacksData := o.server(s).State == servers.Stale || o.server(s).State == servers.Diverged
	return o.Copied && lacksData && o.now(s).IsFrozen
}

// checkCopy returns an error if the data may have changed while the operator was copying it, despite the freeze. It adds the connections
// that received responses during the freeze to the outcome.
func (o *runningOperation) checkCopy() error {
	for _, s := range o.concerned() {
		if !o.isFrozenForCopy(s) || o.plane.IsSafeToCopy(s.FrozenID()) {
			continue
		}
		frozenFor := time.Since(o.freezeCompletedAt(s))
		rest, _ := o.inventory(s).Select(func(c inventory.Connection) string { // the copy is refused even if the list is unavailable
			if c.HasAsked && c.Quiet < frozenFor {
				return "it received a response during the freeze"
			}
			return ""
		})
		o.conclude(rest, "The copy must be repeated: run sttcp service freeze %s again, copy the data, and repeat this command. "+
			"If a server keeps sending to a client, first close that connection with sttcp connections kill.", s.Name)
		return fmt.Errorf("ready %s: %w: the data of service %s may have changed since its freeze completed: "+
			"a client has received a response, or another gateway has taken over", o.Name, servers.ErrNotReady, s.Name)
	}
	return nil
}

// mayReturn reports whether the server is stale for a service, and has received a copy of the data during a freeze.
func (o *runningOperation) mayReturn(s *catalog.Service) bool {
	return o.Copied && o.server(s).MayReturn
}

// withFrozen appends the group's frozen services to an error, because their clients are still waiting.
func (o *runningOperation) withFrozen(err error) error {
	if err == nil {
		return nil
	}
	for _, s := range o.group.State() {
		if s.IsFrozen {
			err = fmt.Errorf("%w. Service %s is still frozen; to give up, run sttcp service thaw %[2]s", err, s.Name)
		}
	}
	return err
}

// readyRemedies holds the remedies for a stateful server that is not up after ready.
var readyRemedies = map[servers.State]string{
	servers.Down:  "Start it, and repeat this command",
	servers.Stale: "Freeze its services, copy the data again, and repeat this command with --copied",
	servers.Diverged: "Fix the underlying problem: for example, the server may still be a replica that refuses writes. " +
		"Then freeze its services, copy the data again, and repeat this command with --copied",
}

// confirmUp returns an error with the reason and a remedy, unless the server is up for its stateful services.
func (o *runningOperation) confirmUp(ctx context.Context) error {
	stateful := o.concerned().Stateful()
	if _, err := o.findFailing(ctx, stateful); err != nil {
		return err
	}
	for _, s := range stateful {
		if now := o.server(s); now.State != servers.Up {
			return fmt.Errorf("server %s is %s for service %s (%s). %s", o.Name, now.State, s.Name, now.Reason, readyRemedies[now.State])
		}
	}
	return nil
}

// awaitHealthy waits until a server that has received a copy passes its checks, because it may have been started during the freeze.
func (o *runningOperation) awaitHealthy(ctx context.Context) error {
	for _, s := range only(o.concerned(), o.isFrozenForCopy) {
		isUp := func() bool {
			works := isStateless(s) || o.server(s).IsWorking
			return works && !o.group.Health(s.Index).IsDown(o.target) && !o.server(s).IsDown
		}
		needsNoWait := func() bool { return isUp() || !o.now(s).IsFrozen }
		if err := o.await(ctx, "until "+o.Name+" passes its health checks", needsNoWait); err != nil {
			return fmt.Errorf("ready %s: %w", o.Name, err)
		}
	}
	return nil
}

// withdrawDiverged makes a diverged server stale, if the operator has copied the data to it. That removes its existing legs,
// whose responses have already differed; copying the data cannot repair those.
func (o *runningOperation) withdrawDiverged(ctx context.Context) error {
	if !o.Copied || !o.isDiverged() {
		return nil
	}
	return o.discard(ctx)
}

func (o *runningOperation) isDiverged() bool {
	return slices.ContainsFunc(o.concerned(), func(s *catalog.Service) bool { return o.server(s).State == servers.Diverged })
}

// discard makes a diverged server stale and waits until the server gets no more requests. A server that the status already
// calls stale needs that wait too, because it keeps its legs until the decision is stored.
func (o *runningOperation) discard(ctx context.Context) error {
	if o.isDiverged() {
		if _, err := o.enforce(ctx); err != nil {
			return err
		}
	}
	isStale := func(s *catalog.Service) bool { return o.server(s).State == servers.Stale }
	getsRequests := func(s *catalog.Service) bool { return o.server(s).Use != conn.ServerOut }
	isOut := func() bool {
		staleFor := only(o.concerned(), isStale)
		return len(staleFor) > 0 && !slices.ContainsFunc(staleFor, getsRequests)
	}
	if err := o.await(ctx, "until "+o.Name+" has left its connections", isOut); err != nil {
		return fmt.Errorf("%s %s: %w", o.Action, o.Name, err)
	}
	return nil
}

// bringBack submits the command to the group and waits until a stale server is back in service. For a stateful server, it
// first replays the logins of the open connections, so that there is nothing to undo if the replay fails.
func (o *runningOperation) bringBack(ctx context.Context) error {
	withSession := only(only(o.concerned().Stateful(), o.mayReturn), hasSession)
	for _, s := range withSession {
		end, err := o.group.Assign(s.Index, state.JoinTask{Kind: state.Replay, Server: s.Servers[o.target].ID})
		if err != nil {
			return err
		}
		defer end()
	}
	if len(withSession) > 0 {
		rest, err := o.awaitNone(ctx, "until "+o.Name+" has the logins of the open connections", selectNotReplayed, withSession...)
		if err != nil && !o.overrides(err) {
			o.conclude(rest, "Server %s is still stale, and the freeze continues. It has not received the sessions of these connections. "+
				"With --yes, the command closes them.", o.Name)
			return fmt.Errorf("ready %s: %w", o.Name, err)
		}
	}
	result, err := o.enforce(ctx)
	if err != nil || result.Returned == nil {
		return err
	}
	return o.awaitReturn(ctx, result.Returned)
}

// whyNotReplayed returns why a connection's login has not been replayed to the returning server yet, or "" if none is pending.
func whyNotReplayed(c inventory.Connection) string {
	if c.Joins.Stage == join.Replayed || !c.Service.IsFrozen {
		return ""
	}
	return inventory.WhyJoiningInFreeze(c)
}

// awaitReturn waits for the end of the server's return and lists the connections that it closed.
func (o *runningOperation) awaitReturn(ctx context.Context, returned <-chan inventory.ConnSummary) error {
	hasEnded := func() bool { return len(returned) > 0 }
	if err := awaitStep(ctx, "until "+o.Name+" is in sync", hasEnded); err != nil {
		return o.unfinished(err)
	}
	closed := <-returned
	if closed.Count() > 0 {
		o.conclude(closed, "Server %s could not join %d connections, so they were closed.", o.Name, closed.Count())
	}
	if err := o.checkCopy(); err != nil {
		return err
	}
	if o.isStale() {
		return fmt.Errorf("ready %s: its return was cancelled, because it failed or the freeze ended; copy the data again", o.Name)
	}
	if closed.Count() == 0 {
		o.conclude(closed, "No connection was closed.")
	}
	return nil
}

// awaitBackups waits until the server is up for its stateless services, and has joined the connections that it can.
func (o *runningOperation) awaitBackups(ctx context.Context) error {
	stateless := only(o.concerned(), isStateless)
	if len(stateless) == 0 {
		return nil
	}
	awaited := o.awaited(stateless, replacesBackup)
	o.restartTimeout()
	if err := o.everywhere(ctx, stepAwaitUp, awaited...); err != nil {
		return err
	}
	checked, err := o.gather(ctx, stepFindFailing, stateless...)
	if err != nil {
		return err
	}
	if checked.Failing != "" {
		o.conclude(inventory.ConnSummary{}, "Server %s fails the health checks of service %s, and will receive connections once it passes them. "+
			"To wait for that, repeat the command with --timeout.", o.Name, checked.Failing)
		return nil
	}
	_, waitErr := o.awaitNone(ctx, "until "+o.Name+" has joined the open connections", selectJoining, awaited...)
	rest, err := o.remainder(ctx, selectUnprotected, stateless...)
	switch {
	case rest.Count() > 0:
		o.conclude(rest, "%d connections have no backup that could continue them, so it is not yet safe to stop their server.",
			rest.Count())
	case waitErr == nil && err == nil && len(awaited) > 0: // only in this case has a fresh check found the server up
		o.conclude(rest, "Server %s is up, and no connection is waiting for it: it is safe to proceed.", o.Name)
	}
	return cmp.Or(waitErr, err)
}

// awaitUp waits until a new health check has found the server up for the given services.
func (o *runningOperation) awaitUp(ctx context.Context, services []*catalog.Service) error {
	since := time.Now()
	for _, s := range services {
		checks := o.group.Health(s.Index)
		checks.CheckNow(o.target)
		isUp := func() bool { return checks.IsConfirmed(o.target, since) && o.server(s).State == servers.Up }
		if err := o.await(ctx, "until "+o.Name+" passes its health checks for service "+s.Name, isUp); err != nil {
			return err
		}
	}
	return nil
}

// findFailing returns the name of the first service for which the server is down, or "". A server that has just been started may still be
// coming up, so findFailing waits for the checks.
func (o *runningOperation) findFailing(ctx context.Context, services []*catalog.Service) (string, error) {
	since := time.Now()
	for _, s := range services {
		if !o.server(s).IsDown {
			continue
		}
		checks := o.group.Health(s.Index)
		checks.CheckNow(o.target)
		isConfirmed := func() bool { return checks.IsConfirmed(o.target, since) }
		if err := o.await(ctx, "until the health checks of "+o.Name+" agree", isConfirmed); err != nil {
			return "", err
		}
		if o.server(s).IsDown {
			return s.Name, nil
		}
	}
	return "", nil
}

// whyJoining returns what a connection's join is still waiting for, or "" if no join is in progress.
func whyJoining(c inventory.Connection) string {
	if c.Joins.IsUnderWay() {
		return c.Joins.WhyNotJoined()
	}
	if awaitsSettings(c) {
		return "its worker does not know yet that the server is up"
	}
	hasNewBackup := c.Joins.Joins > 0
	if hasNewBackup && c.Risk(inventory.AnyServer).Kind == inventory.Unconfirmed {
		return "its new backup is catching up"
	}
	return ""
}

// awaitsSettings reports whether an FTP session has no backup although two servers are up. Between its writes, a session can use every
// server that its worker knows to be up.
func awaitsSettings(c inventory.Connection) bool {
	config := c.Service.Config
	if !config.IsFTP() || c.Unanswered || len(c.Legs) >= config.Legs {
		return false
	}
	up := 0
	for _, server := range c.Service.States {
		if server.Use == conn.ServerUp {
			up++
		}
	}
	return up >= config.Legs
}

// whyUnprotected returns why an open connection that should have a backup would not survive the loss of a server, or "".
func whyUnprotected(c inventory.Connection) string {
	if c.State != conn.StateOpen || c.Service.Config.Legs == 1 {
		return ""
	}
	return c.Explain(c.Risk(inventory.AnyServer, inventory.ServiceUnverified, inventory.Disputed, inventory.Pending))
}
