package servers

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// This file decides from which server an operator may copy the data. Usually that is the primary. But the last server in sync
// stays in use even after it has lost data, for example by a restart. A stale server may then have the only copy of these
// data, and copying from the primary would destroy it.

// Loss returns why server i, although in use, may have lost data of service v, or nil. It reports a loss only while another
// server needs a copy. For example, servers that were all restarted while the gateway was stopped count as in sync; but if
// they differ later, either may have the newer data.
func (g *Group) Loss(v, i int) *Note {
	isCopyDue := slices.ContainsFunc(g.allServers(), func(other int) bool { return other != i && g.needsCopy(v, other) })
	if g.isStaleFor(v, i) || !isCopyDue {
		return nil
	}
	return cmp.Or(g.programDecisions(v, i).Loss, g.decided.whyStale(v, i))
}

// serverWithLoss returns the server that is in use although it may have lost data of service v, or None.
func (g *Group) serverWithLoss(v int) int {
	return slices.IndexFunc(g.allServers(), func(i int) bool { return g.Loss(v, i) != nil })
}

// noteLoss records that server i stays in use although it may have lost data of service v. That cancels the return of another
// server, whose copy may be from before or after the loss.
func (g *Group) noteLoss(v, i int, why string) {
	g.joining = None
	note := newNote(why, g.now)
	g.changeProgram(v, i, func(p *ProgramDecisions) { p.Loss = note })
}

// clearLoss records that an operator has chosen the data with which service v goes on.
func (d *Decisions) clearLoss(v int) {
	for i := range d.Servers {
		d.Servers[i].Programs[v].Loss = nil
	}
}

// needsCopy reports whether server i is stale, has missed data or has diverged for service v.
func (g *Group) needsCopy(v, i int) bool { return g.decided.whyMayLackData(v, i) != nil }

// MayLackData reports whether server i is stale, has missed data or is unverified for service v.
func (g *Group) MayLackData(v, i int) bool {
	return g.stale(i) || g.decided.Servers[i].Missed != nil || g.programDecisions(v, i).Loss != nil
}

// CopySource returns the server from which server i should get the data of service v. It returns None if server i needs no copy,
// or if no source is known to be safe.
func (g *Group) CopySource(v, i int) int {
	if !g.needsCopy(v, i) {
		return None
	}
	return slices.IndexFunc(g.allServers(), func(source int) bool { return g.isSource(v, source) })
}

// isSource reports whether server i works, and is known to have all data of service v.
func (g *Group) isSource(v, i int) bool {
	p := g.programDecisions(v, i)
	switch {
	case g.needsCopy(v, i), p.Loss != nil, p.Drift != nil, p.Down != "", g.machineMark(i) != nil:
		return false
	case g.mayLackMarks(v), g.mayRestartUnnoticed(v, i):
		return false
	case g.catalog[v].Config.Stateful:
		return i == g.activeServer() && g.canSucceed(i, time.Time{})
	}
	return true
}

// checkSource refuses `ready --copied` if the copy's source may lack data. Without --from, an earlier loss is tolerated,
// because the operator may have restored the data. A loss during the freeze is never tolerated: it may have happened after
// the copy, and the servers would then differ.
func (g *Group) checkSource(c Operation) error {
	for _, s := range g.concerned(c) {
		v := s.Index
		if i := g.serverWithLoss(v); i != None && (c.Source != "" || g.hasLossInFreeze(v, i)) {
			p, _ := g.lossProblem(v)
			return fmt.Errorf("ready %s: %w: %s. To fix it: %s", c.Name, ErrNotReady, p.Reason, p.Help)
		}
		if c.Source == "" {
			continue
		}
		source := slices.IndexFunc(g.allServers(), func(i int) bool { return len(g.catalog.Concerned(i, c.Source)) > 0 })
		if source == None || source == c.Target {
			return fmt.Errorf("ready %s: --from %s: service %s has no other server with this name", c.Name, c.Source, s.Name)
		}
		hasData := g.decided.Services[v].mirrorsData() || g.needsCopy(v, c.Target)
		if hasData && !g.isSource(v, source) {
			return fmt.Errorf("ready %s: %w: %s is not known to work and to have all data of service %s, so it is no source for a copy; "+
				"see sttcp status", c.Name, ErrNotReady, c.Source, s.Name)
		}
	}
	return nil
}

func (g *Group) hasLossInFreeze(v, i int) bool {
	return g.Frozen(v) && g.Loss(v, i).Since.After(g.decided.Services[v].Frozen)
}

// lossProblem describes a server that is in use although it may have lost data, and what an operator can do. ok is false if
// there is no such server.
func (g *Group) lossProblem(v int) (p Redundancy, ok bool) {
	i := g.serverWithLoss(v)
	if i == None {
		return p, false
	}
	s, loss := g.catalog[v], g.Loss(v, i)
	name := s.Servers[i].Name
	p.Reason = fmt.Sprintf("%s is in use, but may have lost data at %s (%s)", name, loss.Since.Format(time.DateTime), loss.Reason)
	var stale []string
	for o, other := range s.Servers {
		if g.isStaleFor(v, o) {
			stale = append(stale, other.Name+" is stale: "+g.decided.whyStale(v, o).Reason)
		}
	}
	if len(stale) > 0 {
		p.Reason += "; " + strings.Join(stale, "; ")
	}
	p.Help = "do not overwrite another server, which may have the lost data. "
	if s.Config.Stateful {
		p.Help += "Look at the data of each server, and choose the server to go on with: sttcp server promote NAME"
	} else {
		p.Help += fmt.Sprintf("Run sttcp service freeze %s; merge the files of all servers; sttcp server ready %[1]s/NAME --copied", s.Name)
	}
	return p, true
}

// unverified describes a service with two servers in use, of which one may lack data. ok is false if both are known to have all.
func (g *Group) unverified(v int) (p Redundancy, ok bool) {
	s := g.catalog[v]
	var names, commands []string
	var loss *Note
	for i, name := range s.ServerNames() {
		if why := g.programDecisions(v, i).Loss; why != nil {
			loss = why
			names = append(names, name)
			commands = append(commands, g.confirmation(v, i))
		}
	}
	unwatched := slices.IndexFunc(g.allServers(), func(i int) bool { return g.mayRestartUnnoticed(v, i) })
	switch {
	case loss != nil:
		p.Reason = fmt.Sprintf("%s may have lost data before %s (%s)", strings.Join(names, " and "), loss.Since.Format(time.DateTime), loss.Reason)
		p.Help = "look at the data, and confirm that they are complete: " + strings.Join(commands, "; ")
	case unwatched != None && s.Config.Health.Watch:
		p.Reason = s.Servers[unwatched].Name + " refuses or ignores the idle connections of the gateway, so a quick restart would go unnoticed"
		p.Help = "check that the program runs and accepts two of them, or let health.expect capture a text that changes at each start"
	case unwatched != None:
		p.Reason = "with health.watch: false, a quick restart of a server would go unnoticed"
		p.Help = "let health.expect capture a text that changes at each start"
	case g.mayLackMarks(v) && g.start.Surroundings.MayHaveBeenAway:
		p.Reason, p.Help = g.describeUnheard(v)
	}
	p.Unverified = p.Reason != ""
	return p, p.Unverified
}

// describeUnheard says why this gateway may lack marks, and what an operator can do.
func (g *Group) describeUnheard(v int) (reason, help string) {
	names := strings.Join(g.start.Surroundings.Unheard, " and ")
	return fmt.Sprintf("%s has not been heard, and may know that a server has missed an upload", names),
		fmt.Sprintf("start %s, or look at the files and confirm that they are complete: %s", names, g.confirmation(v, g.preferred(v)))
}

// confirmation returns the command with which an operator confirms that server i has all data of service v.
func (g *Group) confirmation(v, i int) string {
	return "sttcp server ready " + g.catalog[v].FullName(i) + " --yes"
}
