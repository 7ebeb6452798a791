package servers

import (
	"fmt"
	"slices"
	"strconv"
	"time"

	"sttcp/proxy/types/catalog"
)

// Frozen reports whether an operator has frozen a service.
func (g *Group) Frozen(v int) bool { return !g.decided.Services[v].Frozen.IsZero() }

// FreezeID returns the ID of a service's freeze, or "" if the service is not frozen.
func (g *Group) FreezeID(v int) string {
	if !g.Frozen(v) {
		return ""
	}
	return strconv.FormatInt(g.decided.Services[v].Frozen.UnixNano(), 36)
}

// ThawAt returns when the time limit of a service's freeze expires, or the zero time if there is no limit.
func (g *Group) ThawAt(v int) time.Time { return g.decided.Services[v].ThawAt }

// freeze begins a freeze of service v, replacing any current freeze. The new freeze has a new ID, so that a copy made during
// the former freeze, which may be outdated, is not accepted for it.
func (g *Group) freeze(v int, limit time.Duration) {
	g.changeNow(func(d *Decisions) {
		d.thaw(v)
		d.Services[v].Frozen = g.now
		d.Services[v].FreezeLimit = limit
	})
	if limit > 0 {
		g.thawAfter(v, limit)
	}
}

// thawAfter schedules the end of the freeze of service v. While this daemon runs, the monotonic clock measures the time.
func (g *Group) thawAfter(v int, rest time.Duration) {
	at := g.now.Add(rest)
	g.changeNow(func(d *Decisions) { d.Services[v].ThawAt = at })
	g.emit(Wake{at})
}

// resumeFreezes restarts the timers of freezes that a former daemon has begun, possibly on another gateway. If that daemon's
// clock was ahead, the remaining time is capped at the freeze's limit. If its clock was behind, the freeze ends early, which
// is safe because the copy is then refused.
func (g *Group) resumeFreezes() {
	for v, s := range g.decided.Services {
		if !s.ThawAt.IsZero() {
			g.thawAfter(v, min(s.ThawAt.Sub(g.now), s.FreezeLimit))
		}
	}
}

// apply ends the freezes whose limits have expired. Like a thaw, that cancels the return of a server.
func (Woken) apply(g *Group) {
	for v, s := range g.decided.Services {
		if s.ThawAt.IsZero() || g.now.Before(s.ThawAt) {
			continue
		}
		g.emit(FreezeExpired{v})
		g.changeNow(func(d *Decisions) {
			d.thaw(v)
			d.Services[v].HasFreezeExpired = true
		})
	}
}

// thaw ends the freeze of service v.
func (d *Decisions) thaw(v int) {
	s := &d.Services[v]
	s.Frozen = time.Time{}
	s.FreezeLimit = 0
	s.ThawAt = time.Time{}
	s.HasFreezeExpired = false
}

// checkLimit refuses a time limit that would shorten the freeze in force, because somebody else may rely on that freeze.
func (g *Group) checkLimit(c Operation) error {
	if c.Action != FreezeService || c.Limit == 0 || !g.Frozen(c.Target) {
		return nil
	}
	if end := g.ThawAt(c.Target); end.IsZero() || end.After(g.now.Add(c.Limit)) {
		return fmt.Errorf("freeze %s: %w: it is already frozen for longer; first run sttcp service thaw %[1]s", c.Name, ErrNotReady)
	}
	return nil
}

// checkThaw refuses a thaw that names freeze IDs if the current freeze is not among them. So a script cannot end somebody
// else's freeze.
func (g *Group) checkThaw(c Operation) error {
	if len(c.FreezeIDs) == 0 || !g.Frozen(c.Target) {
		return nil
	}
	if id := g.FreezeID(c.Target); !slices.Contains(c.FreezeIDs, id) {
		return fmt.Errorf("thaw %s: %w: it has another freeze now, with the ID %s, which goes on", c.Name, ErrNotReady, id)
	}
	return nil
}

// checkFreezeOfCopy refuses `ready --copied` if the freeze in which the copy was made has ended, because clients may have
// written since. If the command names freeze IDs, it must name every freeze that it would end, because somebody else may
// still be copying under another freeze.
func (g *Group) checkFreezeOfCopy(c Operation) error {
	const remedy = "so the copy may be out of date. Repeat the freeze and the copy"
	for _, id := range c.FreezeIDs {
		hasID := func(s *catalog.Service) bool { return g.Frozen(s.Index) && g.FreezeID(s.Index) == id }
		if !slices.ContainsFunc(g.catalog, hasID) {
			return fmt.Errorf("ready %s: %w: the freeze %q is not in force, %s", c.Name, ErrNotReady, id, remedy)
		}
	}
	for _, s := range g.concerned(c) {
		if g.decided.Services[s.Index].HasFreezeExpired && g.needsCopy(s.Index, c.Target) {
			return fmt.Errorf("ready %s: %w: the freeze of service %s has reached its time limit, %s", c.Name, ErrNotReady, s.Name, remedy)
		}
		isOtherFreeze := len(c.FreezeIDs) > 0 && g.Frozen(s.Index) && !slices.Contains(c.FreezeIDs, g.FreezeID(s.Index))
		if isOtherFreeze && g.needsCopy(s.Index, c.Target) {
			return fmt.Errorf("ready %s: %w: service %s needs a copy too. If it has got one, also name its freeze with --freeze",
				c.Name, ErrNotReady, s.Name)
		}
	}
	return nil
}
