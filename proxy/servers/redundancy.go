package servers

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"sttcp/configs"
	"sttcp/proxy/types/catalog"
)

// redundancyAdvisor tells operators whether a service would survive the loss of a server, and what they can do if not. It
// changes nothing.
type redundancyAdvisor struct {
	catalog       catalog.Group
	hardState     *hardState
	checks        *checkScheduler
	restartChecks *restartChecks
	restarts      *restartDetector
	differences   *differenceTracker
	reports       *pendingReports
	staleness     *staleMarkIndex
	freezes       *freezeManager
	failover      *primarySelector
	stateless     *statelessPolicy
	sources       *copySourceSelector
	effectEmitter *effectEmitter
}

// redundancy checks a service for problems and returns the most urgent one.
func (a *redundancyAdvisor) redundancy(service int, now time.Time) Redundancy {
	s := a.catalog[service].Config
	if s.Stateful {
		if p, ok := a.primaryProblem(a.catalog[service].ServerNames()); ok {
			return p
		}
	}
	if p, ok := a.outage(service); ok {
		return p
	}
	if p, ok := a.sources.lossProblem(service); ok {
		return p
	}
	if p, ok := a.weightProblem(service); ok {
		return p
	}
	if len(a.hardState.servers) == 1 {
		return Redundancy{Reason: "it has one server", Help: "add a second server to servers"}
	}
	if s.RealServers() == 1 {
		return Redundancy{Reason: "it has one server, apart from a spare with check: false", Help: "add a second server to servers"}
	}
	if p, ok := a.backupProblem(service); ok {
		declines := func(srv int) bool { return a.hardState.program(service, srv).Declines }
		p.MayHaveReplica = s.Legs == 1 && slices.ContainsFunc(a.hardState.servers, declines)
		return p
	}
	if s.Legs == 1 {
		return Redundancy{Protected: true}
	}
	if p, ok := a.displacementProblem(service); ok {
		return p
	}
	if p, ok := a.drift(service); ok {
		return p
	}
	p := a.differences.redundancy(service, now)
	if !p.Protected {
		return p
	}
	if reason := a.whyUncertain(service); reason != "" {
		return Redundancy{Unverified: true, Reason: reason, Help: "wait a moment"}
	}
	if unverified, ok := a.unverified(service); ok {
		return unverified
	}
	if unverified, ok := a.differences.partialWrite(service, now); ok {
		return unverified
	}
	return p
}

// realServers returns the servers that count when the service must survive a failure; see configs.Server.IsSorryServer.
func (a *redundancyAdvisor) realServers(svc int) iter.Seq2[int, catalog.Server] {
	return func(yield func(int, catalog.Server) bool) {
		for srv, server := range a.catalog[svc].Servers {
			if !server.IsSorryServer() && !yield(srv, server) {
				return
			}
		}
	}
}

// realActive is like statelessPolicy.active, but prefers any real server that serves, as the data plane does.
func (a *redundancyAdvisor) realActive(svc int) int {
	active := a.stateless.active(svc)
	for srv := range a.realServers(svc) {
		if a.catalog[svc].Servers[active].IsSorryServer() && a.stateless.serves(svc, srv) {
			return srv
		}
	}
	return active
}

// whyUncertain returns why a server that is up may not be able to replace another server, or "". The server's next checks will
// resolve the doubt.
func (a *redundancyAdvisor) whyUncertain(svc int) string {
	for srv, name := range a.catalog[svc].ServerNames() {
		switch {
		case a.catalog[svc].Config.Stateful && a.restartChecks.isInDoubt(srv):
			return "it is not yet known whether " + name + " was restarted"
		case a.checks.of(svc, srv).isFailing && a.stateless.serves(svc, srv):
			return name + " has failed its last health check"
		}
	}
	return ""
}

// outage describes a service with no real server up. ok is false if one is up.
func (a *redundancyAdvisor) outage(svc int) (p Redundancy, ok bool) {
	for srv := range a.realServers(svc) {
		if st := a.effectEmitter.statusOf(svc, srv); st.State == Up || st.State == Diverged {
			return p, false
		}
	}
	var all []string
	for srv, server := range a.realServers(svc) {
		st := a.effectEmitter.statusOf(svc, srv)
		all = append(all, fmt.Sprintf("%s is %s (%s)", server.Name, st.State, st.Reason))
		p.Help = cmp.Or(p.Help, a.remedy(svc, srv, st.State))
	}
	p.Out = true
	p.Reason = "no server is up: " + strings.Join(all, ", ")
	return p, true
}

// weightProblem describes a service that has fewer than two usable servers because a healthy server has weight 0. ok is false
// otherwise.
func (a *redundancyAdvisor) weightProblem(svc int) (p Redundancy, ok bool) {
	usable, unused := 0, ""
	for srv, server := range a.realServers(svc) {
		switch {
		case a.effectEmitter.statusOf(svc, srv).State != Up:
		case server.Weight == 0:
			unused = server.Name
		default:
			usable++
		}
	}
	if unused == "" || usable >= 2 {
		return p, false
	}
	return Redundancy{
		Out:    usable == 0,
		Reason: fmt.Sprintf("%s has weight 0, and too few other servers are up", unused),
		Help:   fmt.Sprintf("give %s a weight; with backup: true it is primary only if no other server is up", unused),
	}, true
}

// displacementProblem describes a service whose connections get no second server, because on_marked_up keeps the backup
// servers unused. ok is false otherwise.
func (a *redundancyAdvisor) displacementProblem(svc int) (p Redundancy, ok bool) {
	usable, displaced := 0, ""
	for srv, server := range a.realServers(svc) {
		switch {
		case !a.stateless.serves(svc, srv) || server.Weight == 0:
		case a.stateless.isPreemptedBackup(svc, srv):
			displaced = server.Name
		default:
			usable++
		}
	}
	if displaced == "" || usable >= 2 {
		return p, false
	}
	return Redundancy{
		Reason: fmt.Sprintf("on_marked_up keeps second legs off the backup server %s, and only one regular server is up", displaced),
		Help:   "remove on_marked_up, or set legs: 1",
	}, true
}

// primaryProblem returns why the clients of a stateful service wait for the primary. It returns false if they do not.
func (a *redundancyAdvisor) primaryProblem(names []string) (Redundancy, bool) {
	srv := a.hardState.primary()
	lost := a.reports.whyUnreliable(srv)
	if a.hardState.isStale(srv) {
		lost = a.hardState.server(srv).Stale
	}
	if lost == nil && a.restartChecks.leastTrust(srv) <= suspended && a.restartChecks.awaitsOtherServer(srv) && !a.hardState.isLastInSync(srv) {
		lost = &TimedReason{Reason: noEvidence}
	}
	switch {
	case lost == nil:
		return Redundancy{}, false
	case a.failover.successor != None:
		return Redundancy{
			Out:    true,
			Reason: fmt.Sprintf("%s is taking over from %s (%s)", names[a.failover.successor], names[srv], lost.Reason),
			Help:   "wait",
		}, true
	}
	effect := "clients wait"
	if a.failover.needsOperator() {
		effect = "clients are being refused"
	}
	why := fmt.Sprintf("%s: primary %s cannot answer (%s)", effect, names[srv], lost.Reason)
	for o, r := range a.hardState.decided.Servers {
		if r.Diverged != nil {
			return Redundancy{
				Out:    true,
				Reason: fmt.Sprintf("%s, and %s has responded differently (%s)", why, names[o], r.Diverged.Reason),
				Help:   fmt.Sprintf("check the data of %s; sttcp server ready %[1]s --yes makes it primary", names[o]),
			}, true
		}
	}
	return Redundancy{Out: true, Reason: why, Help: a.advice(names)}, true
}

// advice returns what an operator can do if no server can become primary.
func (a *redundancyAdvisor) advice(names []string) string {
	works := slices.IndexFunc(a.hardState.servers, a.checks.isWorking)
	if works < 0 {
		return "repair the servers"
	}
	return fmt.Sprintf("repair the other server or, if its data is lost, use the data of %s: sttcp server promote %[1]s", names[works])
}

// backupProblem returns why no backup could replace the primary. It returns false if one could.
func (a *redundancyAdvisor) backupProblem(svc int) (Redundancy, bool) {
	needsAll := a.catalog[svc].Config.Traits().WritesTo == configs.AllServers
	var first Redundancy
	for srv, server := range a.realServers(svc) {
		name, st := server.Name, a.effectEmitter.statusOf(svc, srv)
		if lost := a.reports.whyUnreliable(srv); lost != nil && st.State == Up && needsAll {
			return Redundancy{Reason: fmt.Sprintf("%s is about to become stale: %s", name, lost.Reason), Help: "wait"}, true
		}
		if !needsAll && srv == a.realActive(svc) {
			continue
		}
		if st.State == Up && !needsAll {
			return Redundancy{}, false
		}
		if st.State != Up && first.Reason == "" {
			first.Reason = fmt.Sprintf("%s is %s: %s", name, st.State, st.Reason)
			first.Help = a.remedy(svc, srv, st.State) + a.orderAdvice(svc, st)
		}
	}
	return first, first.Reason != ""
}

func (a *redundancyAdvisor) remedy(svc, srv int, st State) string {
	server := a.catalog[svc].Servers[srv].Name
	reason := a.effectEmitter.statusOf(svc, srv).Reason
	ready := "sttcp server ready " + a.catalog[svc].Name + "/" + server
	if p, hasLoss := a.sources.lossProblem(svc); hasLoss && st == Stale {
		return p.Help
	}
	if a.effectEmitter.statusOf(svc, srv).IsOfOtherService {
		return "bring " + server + " back for the service whose data it is missing"
	}
	if st == Stale && a.staleness.mayBeIncomplete(svc) {
		reason, help := a.describeUnheard(svc)
		return "do not overwrite " + server + " yet: " + reason + ". First " + help
	}
	copyStep := "copy the data to " + server
	if source := a.sources.find(svc, srv); source != None {
		copyStep += " from " + a.catalog[svc].Servers[source].Name
	}
	copyData := fmt.Sprintf("%s; sttcp server ready %s --copied", copyStep, server)
	if freeze := a.freezes.missingCommands(None); freeze != "" {
		copyData = freeze + "; " + copyData
	}
	switch {
	case st == Stale && !a.catalog[svc].Config.Stateful:
		return fmt.Sprintf("sttcp service freeze %s; %s; %s --copied", a.catalog[svc].Name, copyStep, ready)
	case reason == refusesTLS:
		return agree + "; then " + copyData
	case st == Stale:
		return copyData
	case a.hardState.isDown(svc, srv):
		return "repair " + server
	case st == Diverged:
		return fmt.Sprintf("compare the data of %s with the primary's. If they differ: %s. If they are the same: "+
			"sttcp server ready %[1]s --yes. To see what differs: sttcp compare %[3]s", server, copyData, a.catalog[svc].Name)
	}
	return ready
}

// orderAdvice returns a sentence that recommends `serialize` if the backup may have diverged or lagged because the servers
// executed requests in different orders. Otherwise it returns "".
func (a *redundancyAdvisor) orderAdvice(svc int, st Status) string {
	mayBeOrder := st.State == Diverged || st.Reason == problemText[Lags]
	if !mayBeOrder || !a.catalog[svc].Config.IsUnordered() {
		return ""
	}
	return ". " + configs.SerializeAdvice
}

// drift describes an SSH or FTP service as unverified if one of its servers may have different data. ok is false otherwise.
func (a *redundancyAdvisor) drift(svc int) (p Redundancy, ok bool) {
	for srv, name := range a.catalog[svc].ServerNames() {
		if drift := a.hardState.program(svc, srv).Drift; drift != nil {
			return Redundancy{
				Unverified: true,
				Reason:     fmt.Sprintf("%s may differ from the other servers since %s: %s", name, drift.Since.Format(time.DateTime), drift.Reason),
				Help:       fmt.Sprintf("compare their files, and copy what differs; sttcp server ready %s --copied", a.catalog[svc].FullName(srv)),
			}, true
		}
	}
	return p, false
}

// unverified describes a service with two servers in use, one of which may be missing data. ok is false if both are known to be
// complete.
func (a *redundancyAdvisor) unverified(svc int) (p Redundancy, ok bool) {
	s := a.catalog[svc]
	var names, commands []string
	var loss *TimedReason
	for srv, name := range s.ServerNames() {
		if why := a.hardState.program(svc, srv).Loss; why != nil {
			loss = why
			names = append(names, name)
			commands = append(commands, a.confirmation(svc, srv))
		}
	}
	unwatched := slices.IndexFunc(a.hardState.servers, func(srv int) bool { return a.restarts.mayRestartUnnoticed(svc, srv) })
	switch {
	case loss != nil:
		p.Reason = fmt.Sprintf("%s may have lost data before %s (%s)", strings.Join(names, " and "), loss.Since.Format(time.DateTime), loss.Reason)
		p.Help = "inspect the data, and confirm that it is complete: " + strings.Join(commands, "; ")
	case unwatched != None && s.Config.Health.Watch:
		p.Reason = s.Servers[unwatched].Name + " refuses or ignores the gateway's idle connections, so a quick restart would go unnoticed"
		p.Help = "check that the program is running and accepts two of them, or let health.expect capture text that changes on each start"
	case unwatched != None:
		p.Reason = "with health.watch: false, a quick restart of a server would go unnoticed"
		p.Help = "let health.expect capture text that changes on each start"
	case a.staleness.mayBeIncomplete(svc) && a.staleness.externalState.MayHaveBeenAway:
		p.Reason, p.Help = a.describeUnheard(svc)
	}
	p.Unverified = p.Reason != ""
	return p, p.Unverified
}

// describeUnheard explains why this gateway may be missing stale marks, and what an operator can do.
func (a *redundancyAdvisor) describeUnheard(svc int) (reason, help string) {
	names := strings.Join(a.staleness.externalState.Unheard, " and ")
	return fmt.Sprintf("%s has not been heard from, and may know that a server has missed an upload", names),
		fmt.Sprintf("start %s, or look at the files and confirm that they are complete: %s", names, a.confirmation(svc, a.stateless.active(svc)))
}

// confirmation returns the command with which an operator confirms that server srv has all data of service svc.
func (a *redundancyAdvisor) confirmation(svc, srv int) string {
	return "sttcp server ready " + a.catalog[svc].FullName(srv) + " --yes"
}
