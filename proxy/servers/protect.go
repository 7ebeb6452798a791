package servers

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"sttcp/configs"
)

// Redundancy describes whether a service's connections would survive the loss of any one server now. With one leg, it
// describes whether another server could take the clients.
type Redundancy struct {
	Protected  bool   `json:"protected"`
	Unverified bool   `json:"unverified"` // no problem is known, but protection cannot be confirmed
	Out        bool   `json:"out"`        // clients get no service now
	Reason     string `json:"reason"`     // reason why a connection could end, or why clients get no service
	Help       string `json:"help"`       // command or configuration key that solves the problem

	// Until is when this result expires by itself, because a past difference of the responses stops counting. Zero means
	// never.
	Until time.Time `json:"-"`

	// LacksComparison qualifies Protected: the group has not been told of any equal responses since the last difference
	// stopped counting. An open connection may still show some.
	LacksComparison bool `json:"lacks_comparison"`
	// LastDifference qualifies Protected: it describes the last difference between the responses, if there has been one.
	LastDifference string `json:"last_difference,omitempty"`

	// MayHaveReplica means that the service has one leg, and that a server answers its check with "no". That need not be a
	// fault: a database's replica does so by design.
	MayHaveReplica bool `json:"may_have_replica"`
}

const (
	agree      = "add tls: or ssh: to the service (docs/TERMINATION.md), or switch encryption off on the servers"
	refusesTLS = "a client has begun a TLS or SSH handshake, which only one server can complete"
)

// Redundancy returns whether a service would survive the loss of a server, and if not, the first reason found.
func (g *Group) Redundancy(service int, now time.Time) Redundancy {
	s := g.catalog[service].Config
	if s.Stateful {
		if p, ok := g.primaryProblem(g.catalog[service].ServerNames()); ok {
			return p
		}
	}
	if p, ok := g.outage(service); ok {
		return p
	}
	if p, ok := g.lossProblem(service); ok {
		return p
	}
	if p, ok := g.weightProblem(service); ok {
		return p
	}
	if len(g.servers) == 1 {
		return Redundancy{Reason: "it has one server", Help: "add a second one to servers"}
	}
	if p, ok := g.backupProblem(service); ok {
		declines := func(i int) bool { return g.programDecisions(service, i).Declines }
		p.MayHaveReplica = s.Legs == 1 && slices.ContainsFunc(g.allServers(), declines)
		return p
	}
	if s.Legs == 1 {
		return Redundancy{Protected: true}
	}
	if p, ok := g.displacementProblem(service); ok {
		return p
	}
	if p, ok := g.drift(service); ok {
		return p
	}
	p := g.disagreement(service, now)
	if !p.Protected {
		return p
	}
	if reason := g.whyUncertain(service); reason != "" {
		return Redundancy{Unverified: true, Reason: reason, Help: "wait a moment"}
	}
	if unverified, ok := g.unverified(service); ok {
		return unverified
	}
	return p
}

// whyUncertain returns why a server that is up may not be able to replace another server, or "". Its next checks decide that.
func (g *Group) whyUncertain(v int) string {
	for i, name := range g.catalog[v].ServerNames() {
		switch {
		case g.catalog[v].Config.Stateful && g.suspected(i):
			return "it is not known yet whether " + name + " was restarted"
		case g.program(v, i).isFailing && g.serves(v, i):
			return name + " has failed its last health check"
		}
	}
	return ""
}

// outage describes a service none of whose servers is up. ok is false if a server is up.
func (g *Group) outage(v int) (p Redundancy, ok bool) {
	var all []string
	for i, name := range g.catalog[v].ServerNames() {
		st := g.Status(v, i)
		if st.State == Up || st.State == Diverged {
			return p, false
		}
		all = append(all, fmt.Sprintf("%s is %s (%s)", name, st.State, st.Reason))
		p.Help = cmp.Or(p.Help, g.remedy(v, i, st.State))
	}
	p.Out = true
	p.Reason = "no server is up: " + strings.Join(all, ", ")
	return p, true
}

// weightProblem describes a service that has fewer than two usable servers because a healthy server has weight 0. ok is false
// otherwise.
func (g *Group) weightProblem(v int) (p Redundancy, ok bool) {
	usable, unused := 0, ""
	for i, server := range g.catalog[v].Servers {
		switch {
		case g.Status(v, i).State != Up:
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
func (g *Group) displacementProblem(v int) (p Redundancy, ok bool) {
	usable, displaced := 0, ""
	for i, server := range g.catalog[v].Servers {
		switch {
		case !g.serves(v, i) || server.Weight == 0:
		case g.isDisplaced(v, i):
			displaced = server.Name
		default:
			usable++
		}
	}
	if displaced == "" || usable >= 2 {
		return p, false
	}
	return Redundancy{
		Reason: fmt.Sprintf("on_marked_up keeps second legs from the backup server %s, and only one regular server is up", displaced),
		Help:   "remove on_marked_up, or write legs: 1",
	}, true
}

// primaryProblem returns why the clients of a stateful service wait for the primary. It returns false if they do not.
func (g *Group) primaryProblem(names []string) (Redundancy, bool) {
	i := g.primary()
	lost := g.whyUnreliable(i)
	if g.stale(i) {
		lost = g.decided.Servers[i].Stale
	}
	if lost == nil && g.suspended(i) && g.awaitsOtherServer(i) && !g.lastInSync(i) {
		lost = &Note{Reason: unproven}
	}
	switch {
	case lost == nil:
		return Redundancy{}, false
	case g.successor != None:
		return Redundancy{
			Out:    true,
			Reason: fmt.Sprintf("%s is taking over from %s (%s)", names[g.successor], names[i], lost.Reason),
			Help:   "wait",
		}, true
	}
	why := fmt.Sprintf("clients wait: primary %s cannot answer (%s)", names[i], lost.Reason)
	for o, r := range g.decided.Servers {
		if r.Diverged != nil {
			return Redundancy{
				Out:    true,
				Reason: fmt.Sprintf("%s, and %s has responded differently (%s)", why, names[o], r.Diverged.Reason),
				Help:   fmt.Sprintf("check the data of %s; sttcp server ready %[1]s --yes makes it primary", names[o]),
			}, true
		}
	}
	return Redundancy{Out: true, Reason: why, Help: g.advice(names)}, true
}

// advice returns what an operator can do if no server can become primary.
func (g *Group) advice(names []string) string {
	works := slices.IndexFunc(g.allServers(), func(i int) bool { return g.IsWorking(i) })
	if works < 0 {
		return "repair the servers"
	}
	return fmt.Sprintf("repair the other server, or, if its data are lost, use the data of %s: sttcp server promote %[1]s", names[works])
}

// backupProblem returns why no backup could replace the primary. It returns false if one could.
func (g *Group) backupProblem(v int) (Redundancy, bool) {
	needsAll := g.catalog[v].Config.Stateful
	var first Redundancy
	for i, name := range g.catalog[v].ServerNames() {
		st := g.Status(v, i)
		if lost := g.whyUnreliable(i); lost != nil && st.State == Up && needsAll {
			return Redundancy{Reason: fmt.Sprintf("%s is about to become stale: %s", name, lost.Reason), Help: "wait"}, true
		}
		if i == g.active(v) && !needsAll {
			continue
		}
		if st.State == Up && !needsAll {
			return Redundancy{}, false
		}
		if st.State != Up && first.Reason == "" {
			first.Reason = fmt.Sprintf("%s is %s: %s", name, st.State, st.Reason)
			first.Help = g.remedy(v, i, st.State) + g.orderAdvice(v, st)
		}
	}
	return first, first.Reason != ""
}

func (g *Group) remedy(v, i int, st State) string {
	server := g.catalog[v].Servers[i].Name
	reason := g.Status(v, i).Reason
	ready := "sttcp server ready " + g.catalog[v].Name + "/" + server
	if p, hasLoss := g.lossProblem(v); hasLoss && st == Stale {
		return p.Help
	}
	if g.Status(v, i).IsOfOtherService {
		return "bring " + server + " back for the service whose data it lacks"
	}
	if st == Stale && g.mayLackMarks(v) {
		reason, help := g.describeUnheard(v)
		return "do not overwrite " + server + " yet: " + reason + ". First " + help
	}
	copyStep := "copy the data to " + server
	if source := g.CopySource(v, i); source != None {
		copyStep += " from " + g.catalog[v].Servers[source].Name
	}
	copyData := fmt.Sprintf("%s; sttcp server ready %s --copied", copyStep, server)
	if freeze := g.toFreeze(None); freeze != "" {
		copyData = freeze + "; " + copyData
	}
	switch {
	case st == Stale && !g.catalog[v].Config.Stateful:
		return fmt.Sprintf("sttcp service freeze %s; %s; %s --copied", g.catalog[v].Name, copyStep, ready)
	case reason == refusesTLS:
		return agree + "; then " + copyData
	case st == Stale:
		return copyData
	case g.programDecisions(v, i).Down != "":
		return "repair " + server
	case st == Diverged:
		return fmt.Sprintf("compare the data of %s with the primary's. If they differ: %s. If they are the same: "+
			"sttcp server ready %[1]s --yes. To see what differs: sttcp compare %[3]s", server, copyData, g.catalog[v].Name)
	}
	return ready
}

// orderAdvice returns a sentence that recommends `serialize` if the backup may have diverged or lagged because the servers
// executed requests in different orders. Otherwise it returns "".
func (g *Group) orderAdvice(v int, st Status) string {
	mayBeOrder := st.State == Diverged || st.Reason == problemText[Lags]
	if !mayBeOrder || !g.catalog[v].Config.IsUnordered() {
		return ""
	}
	return ". " + configs.SerializeAdvice
}

// drift describes an SSH or FTP service as unverified if one of its servers may have different data. ok is false otherwise.
func (g *Group) drift(v int) (p Redundancy, ok bool) {
	for i, name := range g.catalog[v].ServerNames() {
		if drift := g.programDecisions(v, i).Drift; drift != nil {
			return Redundancy{
				Unverified: true,
				Reason:     fmt.Sprintf("%s may differ from the other servers since %s: %s", name, drift.Since.Format(time.DateTime), drift.Reason),
				Help:       fmt.Sprintf("compare their files, and copy what differs; sttcp server ready %s --copied", g.catalog[v].FullName(i)),
			}, true
		}
	}
	return p, false
}
