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

// This file contains the operations about a server. "The server" is the one that the operation names.

// concerned returns the services that the operation concerns.
func (e *execution) concerned() catalog.Group {
	return e.group.Catalog().Concerned(e.target, e.Name)
}

// namesStateful reports whether the operation names the server of a stateful service.
func (e *execution) namesStateful() bool { return e.group.Catalog().NamesStateful(e.target, e.Name) }

// server returns the current state of the server for a service.
func (e *execution) server(s *catalog.Service) state.Server { return e.now(s).States[e.target] }

// isStale reports whether the server is stale for a service that the operation names.
func (e *execution) isStale() bool {
	return slices.ContainsFunc(e.group.State(), func(s *state.Service) bool {
		server := s.States[e.target]
		return s.IsNamed(e.target, e.Name) && server.State == servers.Stale && !server.IsOfOtherService
	})
}

func isStateless(s *catalog.Service) bool { return !s.Config.Stateful }
func hasSession(s *catalog.Service) bool  { return s.Config.HasSession() }

func encryptsForServers(s *catalog.Service) bool { return s.Config.EncryptsForServers() }
func replacesBackup(s *catalog.Service) bool     { return s.Config.Does().ReplacesBackup }

// outlivesServers reports whether a service's connections are meant to survive the stop of a server.
func outlivesServers(s *catalog.Service) bool {
	return s.Config.Legs == 2 || s.Config.HasSession() || s.Config.IsFTP()
}

// awaited returns the services whose connections the operation waits for. With an explicit timeout, it waits for all
// services. Otherwise it waits only for the services that isAwaited selects.
func (e *execution) awaited(services []*catalog.Service, isAwaited func(*catalog.Service) bool) []*catalog.Service {
	if e.Timeout != 0 {
		return services
	}
	return only(services, isAwaited)
}

// withdraw submits a drain or maint to the group, and waits for the group's decision. It does not wait for connections.
func (e *execution) withdraw(ctx context.Context) error {
	if isUrgent := e.Action == servers.MaintServer && e.Confirmed; !isUrgent {
		if err := e.everywhere(ctx, stepProbe, e.concerned()...); err != nil {
			return err
		}
	}
	if _, err := e.enforce(ctx); err != nil {
		return err
	}
	hasDecided := func() bool { return !e.group.State()[0].IsDeciding }
	if err := awaitStep(ctx, "until another server has replaced "+e.Name, hasDecided); err != nil {
		return e.unfinished(err)
	}
	if e.namesStateful() && !e.isStale() {
		return fmt.Errorf("%s %s: the command was cancelled: %w", e.Action, e.Name, servers.ErrLastServer)
	}
	return nil
}

// probeFor is how long probeOthers waits for a further answer. It covers a second probe.
const probeFor = 1500 * time.Millisecond

// probeOthers checks that the other servers still have the legs that must continue this server's connections. It waits as
// long as answers keep coming. If a leg stays silent, the data plane keeps using the drained server for that connection. The
// worker has no such fallback, so a silent leg of the worker is an error.
func (e *execution) probeOthers(ctx context.Context, services []*catalog.Service) error {
	services = only(services, func(s *catalog.Service) bool { return s.Config.Legs == 2 })
	var others []uint16
	for _, s := range services {
		for i, other := range e.now(s).States {
			if i != e.target && other.IsUp() {
				others = append(others, s.Servers[i].ID)
			}
		}
	}
	if len(others) == 0 {
		return nil
	}
	e.plane.Doubt(others...)
	hasWorkers := slices.ContainsFunc(services, encryptsForServers)
	fewest, ofWorkers := math.MaxInt, 0
	answeredAt, walkedAt := time.Now(), time.Now()
	for fewest > 0 && time.Since(answeredAt) < probeFor {
		if !inventory.Pause(ctx, walkedAt) {
			return context.Cause(ctx)
		}
		walkedAt = time.Now()
		unheard := e.countUnheard(others)
		if hasWorkers {
			ofWorkers = e.countUnheardOfWorkers(others)
		}
		if unheard+ofWorkers < fewest && walkedAt.Before(e.deadline) {
			answeredAt = walkedAt
		}
		fewest = min(fewest, unheard+ofWorkers)
	}
	if ofWorkers > 0 && !e.Confirmed {
		return fmt.Errorf("%s %s: %w: on %d connections of the worker, another server has not answered a probe, so they could end. "+
			"Use --yes to go on",
			e.Action, e.Name, servers.ErrUnconfirmed, ofWorkers)
	}
	return nil
}

// countUnheard counts the connections of clients on which one of some servers has yet to answer.
func (e *execution) countUnheard(ids []uint16) (unheard int) {
	e.source.Table.Census(func(c conn.Conn, n int) {
		if !c.IsDirect && awaitsAnswer(c, ids) {
			unheard += n
		}
	})
	return unheard
}

// countUnheardOfWorkers is countUnheard for the workers' connections to servers. An error counts as one.
func (e *execution) countUnheardOfWorkers(ids []uint16) (unheard int) {
	err := e.source.Table.Connections(func(c conn.Conn) bool {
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
	return slices.ContainsFunc(c.Legs, func(l conn.Leg) bool { return l.Unheard && l.IsOpen() && slices.Contains(ids, l.Server) })
}

// drain keeps new connections from the server, and waits until no connection needs it.
func (e *execution) drain(ctx context.Context) error {
	if err := e.withdraw(ctx); err != nil {
		return err
	}
	all := e.concerned()
	isReady := func(s *catalog.Service) bool { return e.server(s).AdminState == servers.Ready }
	drained := slices.DeleteFunc(slices.Clone(all), isReady)
	if err := e.everywhere(ctx, stepLeaveIdle, all...); err != nil {
		return e.unfinished(err)
	}
	awaited := e.awaited(all, outlivesServers)
	_, waitErr := e.awaitNone(ctx, "until no connection needs "+e.Name, selectNeedsServer, awaited...)
	if waitErr != nil && !errors.Is(waitErr, ErrTimeout) {
		return e.unfinished(waitErr)
	}
	rest, err := e.remainder(ctx, selectNeedsProgram)
	switch {
	case err != nil:
		return e.unfinished(err)
	case slices.ContainsFunc(drained, isReady):
		return fmt.Errorf("drain %s: another command has made the server ready again, so it is not safe to stop it", e.Name)
	case rest.Count() == 0:
		return e.concludeDrain(ctx)
	case waitErr == nil && len(awaited) == len(all):
		waitErr = errors.New("a connection of another service needs the server, or one has just begun to need it")
	}
	e.conclude(rest, "It is not safe to stop %s yet: these connections would be lost. "+
		"To wait for them, repeat the command with --timeout.", e.Name)
	return e.unfinished(waitErr)
}

// concludeDrain says what the operator may stop, now that no connection needs the server's program.
func (e *execution) concludeDrain(ctx context.Context) error {
	const onlyProgram = "No connection needs the program of %s, so you may stop that program. Do not stop its machine: "
	rest, err := e.remainder(ctx, selectNeedsMachine)
	switch others := e.readyOnMachine(); {
	case err != nil:
		return e.unfinished(err)
	case len(others) > 0:
		e.conclude(rest, onlyProgram+"first drain %s at the same address.", e.Name, strings.Join(others, ", "))
	case rest.Count() > 0:
		e.conclude(rest, onlyProgram+"these connections use other programs at the same address.", e.Name)
	default:
		e.conclude(rest, "No connection needs %s: it is safe to stop it.", e.Name)
	}
	return nil
}

// isOnMachine reports whether any service's server has the address of the operation's server.
func (e *execution) isOnMachine(other catalog.Server) bool {
	return other.Address.IsValid() && slices.ContainsFunc(e.concerned(), func(s *catalog.Service) bool {
		return s.Servers[e.target].Address == other.Address
	})
}

// readyOnMachine returns SERVICE/SERVER of the servers that have the server's address under another name, and can still get new connections.
func (e *execution) readyOnMachine() (names []string) {
	name := e.group.Catalog().ServerName(e.target)
	for _, s := range e.states() {
		for i, other := range s.Servers {
			if other.Name != name && e.isOnMachine(other) && s.States[i].AdminState == servers.Ready {
				names = append(names, s.FullName(i))
			}
		}
	}
	return names
}

// leaveIdle drops the server's legs of idle connections that the other server can continue. Otherwise those clients would get
// the server's shutdown message when it stops. Busy connections leave the server at their next request.
func (e *execution) leaveIdle(ctx context.Context, services []*catalog.Service) error {
	services = only(services, func(s *catalog.Service) bool { return s.Config.DrainDropsIdleLegs() })
	if len(services) > 0 && !wait.Sleep(ctx, inventory.RestFor) { // a connection that has just got its last response is idle then
		return context.Cause(ctx)
	}
	var sendErr error
	err := e.survey(services...).Each(func(c inventory.Connection) {
		if !c.HasTwoLegs() || !c.IsAtRest() || e.whyNeedsServer(c) != "" {
			return
		}
		now, exists := e.plane.Progress(c.ID)
		for i, leg := range now.Legs {
			if exists && leg.Up && leg.Server == c.Service.Servers[e.target].ID {
				sendErr = cmp.Or(sendErr, e.plane.SendCommand(c.ID, conn.Command{Kind: conn.CommandLeave, Leg: i}))
			}
		}
	})
	return cmp.Or(err, sendErr)
}

// riskOf returns what a connection risks if the server stops now. It ignores three risks. ServiceUnverified is either accepted
// by the configuration, or resolved by the group before a server leaves. Closing does not matter, because a closing
// connection fails over like an open one. Pending occurs with each response of a busy connection, and a failover waits for its end.
func (e *execution) riskOf(c inventory.Connection) inventory.Risk {
	return c.Risk(c.Service.Servers[e.target].ID, toleratedAtStop...)
}

var toleratedAtStop = []inventory.RiskKind{inventory.ServiceUnverified, inventory.Closing, inventory.Pending}

// whyNeedsServer selects the connections that would be lost with the server.
func (e *execution) whyNeedsServer(c inventory.Connection) string { return c.Explain(e.riskOf(c)) }

// whyNeedsProgram is like whyNeedsServer, but covers all services. A service that the operation does not name may use the
// same address and port, and would suffer too when the server's process stops.
func (e *execution) whyNeedsProgram(c inventory.Connection) string {
	concerned := e.concerned()
	if slices.Contains(concerned, c.Service.Service) {
		return e.whyNeedsServer(c)
	}
	for _, leg := range c.Legs {
		at := catalog.Location{Addresses: []netip.Addr{leg.Addr.Addr()}, Ports: []configs.PortRange{{First: leg.Addr.Port(), Last: leg.Addr.Port()}}}
		if i := c.Service.Find(leg.Server); i >= 0 {
			at = c.Service.LocationOf(i)
		}
		isRemovedInWorker := c.Service == state.Removed && !leg.Addr.IsValid() // a worker does not list addresses
		isAtProgram := slices.ContainsFunc(concerned, func(s *catalog.Service) bool {
			return s.LocationOf(e.target).Overlaps(at) || isRemovedInWorker && s.Config.HasOwnLegs()
		})
		if risk := c.Risk(leg.Server, toleratedAtStop...); isAtProgram && leg.IsOpen() && risk.Exists() {
			return "it uses the same address and port, and " + risk.Sentence()
		}
	}
	return ""
}

// whyNeedsMachine selects the connections that would be lost with another server at this server's address.
func (e *execution) whyNeedsMachine(c inventory.Connection) string {
	isOnMachine := func(leg conn.Leg) bool {
		i := c.Service.Find(leg.Server)
		return i >= 0 && e.isOnMachine(c.Service.Servers[i])
	}
	hasLegElsewhere := slices.ContainsFunc(c.Legs, func(leg conn.Leg) bool { return leg.IsOpen() && !isOnMachine(leg) })
	for _, leg := range c.Legs {
		if leg.IsOpen() && isOnMachine(leg) && (!hasLegElsewhere || c.Risk(leg.Server, toleratedAtStop...).Exists()) {
			return "it needs the server " + c.Service.ServerOf(leg)
		}
	}
	return ""
}

// losses counts the connections of a service that have a leg at the server.
type losses struct {
	All        int `json:"all"`
	Closed     int `json:"closed"`
	Unverified int `json:"unverified"`
}

func (e *execution) withdrawsServer() bool {
	return e.Action == servers.MaintServer || e.Action == servers.DrainServer
}

// countLosses returns the losses of each surveyed service by its name, if the operation withdraws the server.
func (e *execution) countLosses(connections *inventory.Survey) map[string]losses {
	if !e.withdrawsServer() {
		return nil
	}
	counts := map[string]losses{}
	for _, s := range connections.Services {
		counts[s.Name] = losses{}
	}
	connections.Census(func(c conn.Conn, n int) {
		s := connections.Service(c.Service)
		if s == nil || c.State == conn.StateOpening || !c.HasOpenLeg(s.Servers[e.target].ID) {
			return
		}
		sum := counts[s.Name]
		sum.All += n
		if risk := e.riskOf(inventory.Connection{Conn: c, Service: s}); risk.Kind.IsUnverified() { // no session can avert the loss
			sum.Unverified += n
		} else if risk.Exists() {
			sum.Closed += n
		}
		counts[s.Name] = sum
	})
	return counts
}

// costForClients describes the effect on connections that lose their leg immediately, and reports whether any of them may be
// closed. A maint affects all of the server's connections in this way; a drain affects only those of stateful services.
func (e *execution) costForClients(counts map[string]losses) (cost []string, closesSome bool) {
	if !e.withdrawsServer() {
		return nil, false
	}
	for _, s := range e.concerned() {
		if sum := counts[s.Name]; e.Action == servers.MaintServer && isStateless(s) || sum.All > 0 && s.Config.Stateful {
			cost = append(cost, describeLosses(s, e.target, sum))
			closesSome = closesSome || sum.Closed+sum.Unverified > 0
		}
	}
	return cost, closesSome
}

// describeLosses returns what the connections of a service lose with their legs at a server.
func describeLosses(s *catalog.Service, server int, n losses) string {
	text := fmt.Sprintf("Service %s: %d connections continue without %s", s.Name, n.All-n.Closed, s.Servers[server].Name)
	if n.Unverified > 0 {
		text += fmt.Sprintf(", but %d of them are unverified, and may end or get wrong bytes", n.Unverified)
	}
	if s.Config.Does().MovesOnDrain && n.Closed > 0 {
		return text + fmt.Sprintf("; %d are closed, because maint moves none. To move them, first run sttcp server drain %s.",
			n.Closed, s.FullName(server))
	}
	return text + fmt.Sprintf("; %d that no other server can continue are closed.", n.Closed)
}

// promote makes the server primary although it lacks data.
func (e *execution) promote(ctx context.Context) error {
	if _, err := e.enforce(ctx); err != nil {
		return err
	}
	isInSync := func() bool { return !e.isStale() }
	return e.unfinished(awaitStep(ctx, "until "+e.Name+" is in sync", isInSync))
}

// ready puts the server into use again, and waits until it has joined the connections that it can join.
func (e *execution) ready(ctx context.Context) (err error) {
	defer func() { err = e.withFrozen(err) }()
	if err := e.awaitHealthy(ctx); err != nil {
		return err
	}
	if err := e.checkCopy(); err != nil {
		return err
	}
	if err := e.withdrawDiverged(ctx); err != nil {
		return err
	}
	if err := e.bringBack(ctx); err != nil {
		return err
	}
	if err := e.confirmUp(ctx); err != nil {
		return e.unfinished(err)
	}
	if err := e.awaitBackups(ctx); err != nil {
		return e.unfinished(err)
	}
	return e.unfinished(e.confirmUp(ctx)) // the servers may have differed meanwhile
}

// isFrozenForCopy reports whether the operator has copied a frozen service's data to the server, which lacked them.
func (e *execution) isFrozenForCopy(s *catalog.Service) bool {
	lacksData := e.server(s).State == servers.Stale || e.server(s).State == servers.Diverged
	return e.Copied && lacksData && e.now(s).IsFrozen
}

// checkCopy returns an error if the data may have changed while the operator was copying them, despite the freeze. It adds
// the connections that have got responses during the freeze to the outcome.
func (e *execution) checkCopy() error {
	for _, s := range e.concerned() {
		if !e.isFrozenForCopy(s) || e.plane.IsSettled(s.FrozenID()) {
			continue
		}
		settledFor := time.Since(e.settledAt(s))
		rest, _ := e.survey(s).Select(func(c inventory.Connection) string { // the refusal stands without the list
			if c.HasAsked && c.Quiet < settledFor {
				return "it has got a response during the freeze"
			}
			return ""
		})
		e.conclude(rest, "The copy must be repeated: run sttcp service freeze %s again, copy the data, and repeat this command. "+
			"If a server goes on sending to a client, first end that connection with sttcp connections kill.", s.Name)
		return fmt.Errorf("ready %s: %w: the data of service %s may have changed since its freeze was complete: "+
			"a client has got a response, or another gateway has taken over", e.Name, servers.ErrNotReady, s.Name)
	}
	return nil
}

// mayReturn reports whether the server is stale for a service, and has got a copy of the data during a freeze.
func (e *execution) mayReturn(s *catalog.Service) bool { return e.Copied && e.server(s).MayReturn }

// withFrozen adds to an error which services of the group are frozen, because their clients go on waiting.
func (e *execution) withFrozen(err error) error {
	if err == nil {
		return nil
	}
	for _, s := range e.group.State() {
		if s.IsFrozen {
			err = fmt.Errorf("%w. Service %s is still frozen; to give up, run sttcp service thaw %[2]s", err, s.Name)
		}
	}
	return err
}

// readyRemedies say what to do about a stateful server that is not up after ready.
var readyRemedies = map[servers.State]string{
	servers.Down:  "Start it, and repeat this command",
	servers.Stale: "Freeze its services, copy the data again, and repeat this command with --copied",
	servers.Diverged: "Remove the cause: for example, the server may still be a replica that refuses writes. " +
		"Then freeze its services, copy the data again, and repeat this command with --copied",
}

// confirmUp returns an error with the reason and a remedy, unless the server is up for its stateful services.
func (e *execution) confirmUp(ctx context.Context) error {
	stateful := e.concerned().Stateful()
	if _, err := e.findFailing(ctx, stateful); err != nil {
		return err
	}
	for _, s := range stateful {
		if now := e.server(s); now.State != servers.Up {
			return fmt.Errorf("server %s is %s for service %s (%s). %s", e.Name, now.State, s.Name, now.Reason, readyRemedies[now.State])
		}
	}
	return nil
}

// awaitHealthy waits until a server that has got a copy passes its checks, because it may have been started during the freeze.
func (e *execution) awaitHealthy(ctx context.Context) error {
	for _, s := range only(e.concerned(), e.isFrozenForCopy) {
		isUp := func() bool {
			works := isStateless(s) || e.server(s).IsWorking
			return works && !e.group.Health(s.Index).IsDown(e.target) && !e.server(s).IsDown
		}
		needsNoWait := func() bool { return isUp() || !e.now(s).IsFrozen }
		if err := e.await(ctx, "until "+e.Name+" passes its health checks", needsNoWait); err != nil {
			return fmt.Errorf("ready %s: %w", e.Name, err)
		}
	}
	return nil
}

// withdrawDiverged makes a diverged server stale, if the operator has copied the data to it. That removes its existing legs,
// whose responses have already differed; copying the data cannot repair those.
func (e *execution) withdrawDiverged(ctx context.Context) error {
	if !e.Copied || !e.isDiverged() {
		return nil
	}
	return e.discard(ctx)
}

func (e *execution) isDiverged() bool {
	return slices.ContainsFunc(e.concerned(), func(s *catalog.Service) bool { return e.server(s).State == servers.Diverged })
}

// discard makes a diverged server stale, and waits until the server gets no more requests. A server that the status already
// calls stale needs that wait too, because it keeps its legs until the decision is stored.
func (e *execution) discard(ctx context.Context) error {
	if e.isDiverged() {
		if _, err := e.enforce(ctx); err != nil {
			return err
		}
	}
	isStale := func(s *catalog.Service) bool { return e.server(s).State == servers.Stale }
	getsRequests := func(s *catalog.Service) bool { return e.server(s).Use != conn.ServerOut }
	isOut := func() bool {
		staleFor := only(e.concerned(), isStale)
		return len(staleFor) > 0 && !slices.ContainsFunc(staleFor, getsRequests)
	}
	if err := e.await(ctx, "until "+e.Name+" has left its connections", isOut); err != nil {
		return fmt.Errorf("%s %s: %w", e.Action, e.Name, err)
	}
	return nil
}

// bringBack submits the command to the group, and waits until a stale server is back in service. For a stateful server it
// first replays the logins of the open connections. If that fails, there is nothing to undo.
func (e *execution) bringBack(ctx context.Context) error {
	withSession := only(only(e.concerned().Stateful(), e.mayReturn), hasSession)
	for _, s := range withSession {
		end, err := e.group.Assign(s.Index, state.Task{Kind: state.Replay, Server: s.Servers[e.target].ID})
		if err != nil {
			return err
		}
		defer end()
	}
	if len(withSession) > 0 {
		rest, err := e.awaitNone(ctx, "until "+e.Name+" has the logins of the open connections", selectNotReplayed, withSession...)
		if err != nil && !e.overrides(err) {
			e.conclude(rest, "Server %s is still stale, and the freeze goes on. It has not got the sessions of these connections. "+
				"With --yes, the command closes them.", e.Name)
			return fmt.Errorf("ready %s: %w", e.Name, err)
		}
	}
	result, err := e.enforce(ctx)
	if err != nil || result.Returned == nil {
		return err
	}
	return e.awaitReturn(ctx, result.Returned)
}

// whyNotReplayed selects the connections whose logins have not been replayed to the returning server yet.
func whyNotReplayed(c inventory.Connection) string {
	if c.Joins.Stage == join.Replayed || !c.Service.IsFrozen {
		return ""
	}
	return inventory.WhyJoiningInFreeze(c)
}

// awaitReturn waits for the end of the server's return, and lists the connections that it has closed.
func (e *execution) awaitReturn(ctx context.Context, returned <-chan inventory.Remainder) error {
	hasEnded := func() bool { return len(returned) > 0 }
	if err := awaitStep(ctx, "until "+e.Name+" is in sync", hasEnded); err != nil {
		return e.unfinished(err)
	}
	closed := <-returned
	if closed.Count() > 0 {
		e.conclude(closed, "Server %s could not join %d connections, so they were closed.", e.Name, closed.Count())
	}
	if err := e.checkCopy(); err != nil {
		return err
	}
	if e.isStale() {
		return fmt.Errorf("ready %s: its return was cancelled, because it has failed or the freeze has ended; copy the data again", e.Name)
	}
	if closed.Count() == 0 {
		e.conclude(closed, "No connection was closed.")
	}
	return nil
}

// awaitBackups waits until the server is up for its stateless services, and has joined the connections that it can.
func (e *execution) awaitBackups(ctx context.Context) error {
	stateless := only(e.concerned(), isStateless)
	if len(stateless) == 0 {
		return nil
	}
	awaited := e.awaited(stateless, replacesBackup)
	e.restartTimeout()
	if err := e.everywhere(ctx, stepAwaitUp, awaited...); err != nil {
		return err
	}
	checked, err := e.gather(ctx, stepFindFailing, stateless...)
	if err != nil {
		return err
	}
	if checked.Failing != "" {
		e.conclude(inventory.Remainder{}, "Server %s fails the health checks of service %s, and gets connections when it passes them. "+
			"To wait for that, repeat the command with --timeout.", e.Name, checked.Failing)
		return nil
	}
	_, waitErr := e.awaitNone(ctx, "until "+e.Name+" has joined the open connections", selectJoining, awaited...)
	rest, err := e.remainder(ctx, selectUnprotected, stateless...)
	switch {
	case rest.Count() > 0:
		e.conclude(rest, "%d connections have no backup that could continue them, so it is not safe yet to stop their server.",
			rest.Count())
	case waitErr == nil && err == nil && len(awaited) > 0: // only then has a new check found the server up
		e.conclude(rest, "Server %s is up, and no connection waits for it: it is safe to go on.", e.Name)
	}
	return cmp.Or(waitErr, err)
}

// awaitUp waits until a new health check has found the server up for some services.
func (e *execution) awaitUp(ctx context.Context, services []*catalog.Service) error {
	since := time.Now()
	for _, s := range services {
		checks := e.group.Health(s.Index)
		checks.CheckNow(e.target)
		isUp := func() bool { return checks.IsConfirmed(e.target, since) && e.server(s).State == servers.Up }
		if err := e.await(ctx, "until "+e.Name+" passes its health checks for service "+s.Name, isUp); err != nil {
			return err
		}
	}
	return nil
}

// findFailing returns the name of the first service for which the server is down, or "". A server that has just been started
// is still on its way up, so it waits for the checks.
func (e *execution) findFailing(ctx context.Context, services []*catalog.Service) (string, error) {
	since := time.Now()
	for _, s := range services {
		if !e.server(s).IsDown {
			continue
		}
		checks := e.group.Health(s.Index)
		checks.CheckNow(e.target)
		isConfirmed := func() bool { return checks.IsConfirmed(e.target, since) }
		if err := e.await(ctx, "until the health checks of "+e.Name+" agree", isConfirmed); err != nil {
			return "", err
		}
		if e.server(s).IsDown {
			return s.Name, nil
		}
	}
	return "", nil
}

// whyJoining selects the connections whose join is still in progress.
func whyJoining(c inventory.Connection) string {
	if c.Joins.IsUnderWay() {
		return c.Joins.WhyNotJoined()
	}
	if awaitsSettings(c) {
		return "its worker has not learnt yet that the server is up"
	}
	hasNewBackup := c.Joins.Joins > 0
	if hasNewBackup && c.Risk(inventory.AnyServer).Kind == inventory.Unconfirmed {
		return "its new backup is catching up"
	}
	return ""
}

// awaitsSettings reports whether an FTP session lacks a backup although two servers are up. Between its writes, a session can use
// every server that its worker knows to be up.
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

// whyUnprotected selects the open connections that should have a backup, but would not survive the loss of a server.
func whyUnprotected(c inventory.Connection) string {
	if c.State != conn.StateOpen || c.Service.Config.Legs == 1 {
		return ""
	}
	return c.Explain(c.Risk(inventory.AnyServer, inventory.ServiceUnverified, inventory.Disputed, inventory.Pending))
}
