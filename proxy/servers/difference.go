package servers

import (
	"fmt"
	"time"

	"sttcp/configs"
)

// This file keeps track of whether the servers of a service give equal responses.

const (
	// differenceLimit is how long a stateless service counts as unprotected after its servers' responses have differed.
	differenceLimit = 10 * time.Minute
	// differenceEvery limits how often a service's differences cause a write to disk.
	differenceEvery = 10 * time.Second
)

// Agreement is what is known about the responses of a service's servers.
type Agreement struct {
	HasAgreed      bool  `json:"has_agreed,omitempty"` // two of these servers have given equal responses after UnprotectedUntil
	LastDifference *Note `json:"last_difference,omitempty"`
	// UnprotectedUntil is when LastDifference stops counting. An edit of the servers or of the rules (see rulesOf) clears it,
	// because that edit may have removed the cause.
	UnprotectedUntil time.Time `json:"unprotected_until,omitzero"`
}

// rulesOf returns a hash of the keys with which an operator can end the differences between a service's responses.
func rulesOf(s *configs.Service) string {
	return identityOf(fmt.Sprint(s.Compare.Mask, s.Lag.Hold, s.Stateful, s.HasTermination()))
}

func (e Encrypted) apply(g *Group) { g.services[e.Service].encryptedAt = g.now }

// explain returns the reason to show operators when a service's servers disagree: the TLS or SSH handshake, if one has just been
// reported, and otherwise symptom.
func (g *Group) explain(v int, symptom string) string {
	if g.now.Sub(g.services[v].encryptedAt) < reportTimeout {
		return refusesTLS
	}
	return symptom
}

func (e Compared) apply(g *Group) {
	s := &g.services[e.Service]
	if e.Equal {
		s.hasEndedEarly = false
		g.noteAgreement(e.Service)
		return
	}
	difference := newNote(g.explain(e.Service, e.Place), g.now)
	switch {
	case !g.catalog[e.Service].Config.Stateful:
		g.noteStatelessDifference(e.Service, difference)
	case e.Delivered:
		g.distrustBackups(e.Service, difference)
	case s.differs == nil:
		s.differs = difference
		for i := range g.servers {
			g.check(i)
		}
	}
}

// noteAgreement records equal responses. They do not outweigh a recent difference, which another request may have shown.
func (g *Group) noteAgreement(v int) {
	if known := g.decided.Services[v]; !known.HasAgreed && !g.now.Before(known.UnprotectedUntil) {
		g.changeNow(func(d *Decisions) { d.Services[v].HasAgreed = true })
	}
}

func (g *Group) noteStatelessDifference(v int, difference *Note) {
	next := Agreement{LastDifference: difference, UnprotectedUntil: g.now.Add(differenceLimit)}
	if next.UnprotectedUntil.Sub(g.decided.Services[v].UnprotectedUntil) >= differenceEvery {
		g.changeNow(func(d *Decisions) { d.Services[v].Agreement = next })
	}
}

// keepDifferences takes over each difference of a former group that is newer than the difference in the decisions.
func (g *Group) keepDifferences(former *Group) {
	for v, s := range former.decided.Services {
		if s.UnprotectedUntil.After(g.decided.Services[v].UnprotectedUntil) {
			g.changeNow(func(d *Decisions) { d.Services[v].Agreement = s.Agreement })
		}
	}
}

// disagreement returns the Redundancy that follows from the comparison of the responses.
func (g *Group) disagreement(v int, now time.Time) Redundancy {
	known := g.decided.Services[v].Agreement
	if unsettled := g.services[v].differs; unsettled != nil {
		known = Agreement{LastDifference: unsettled, UnprotectedUntil: unsettled.Since.Add(differenceLimit)}
	}
	lacksComparison := !known.HasAgreed && !g.catalog[v].Config.IsFTP()
	last := known.LastDifference
	if last == nil {
		return Redundancy{Protected: true, LacksComparison: lacksComparison}
	}
	reason := fmt.Sprintf("the servers' responses differed at %s: %s", last.Since.Format(time.DateTime), last.Reason)
	if !now.Before(known.UnprotectedUntil) {
		return Redundancy{Protected: true, LacksComparison: lacksComparison, LastDifference: reason}
	}
	help := fmt.Sprintf("sttcp compare %s shows what differs", g.catalog[v].Name)
	if last.Reason == refusesTLS {
		help = agree
	}
	return Redundancy{Reason: reason, Help: help, Until: known.UnprotectedUntil}
}
