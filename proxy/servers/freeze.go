package servers

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"sttcp/proxy/types/catalog"
)

// freezes begins the freezes of services, watches their time limits, and refuses commands that would break them.
type freezes struct {
	catalog catalog.Group
	step    *step
	ledger  *ledger
}

func (f *freezes) isFrozen(v int) bool { return !f.ledger.service(v).Frozen.IsZero() }

// id returns the ID of a service's freeze, or "" if the service is not frozen.
func (f *freezes) id(v int) string {
	if !f.isFrozen(v) {
		return ""
	}
	return strconv.FormatInt(f.ledger.service(v).Frozen.UnixNano(), 36)
}

// begin begins a freeze of service v, replacing any current freeze. The new freeze has a new ID, so that a copy made during
// the former freeze, which may be outdated, is not accepted for it.
func (f *freezes) begin(v int, limit time.Duration) {
	f.ledger.changeNow(func(d *Decisions) {
		d.thaw(v)
		d.Services[v].Frozen = f.step.now
		d.Services[v].FreezeLimit = limit
	})
	if limit > 0 {
		f.thawAfter(v, limit)
	}
}

// thawAfter schedules the end of the freeze of service v. While this daemon runs, the monotonic clock measures the time.
func (f *freezes) thawAfter(v int, rest time.Duration) {
	at := f.step.now.Add(rest)
	f.ledger.changeNow(func(d *Decisions) { d.Services[v].ThawAt = at })
	f.step.emit(Wake{at})
}

// resume restarts the timers of freezes that a former daemon has begun, possibly on another gateway. If that daemon's
// clock was ahead, the remaining time is capped at the freeze's limit. If its clock was behind, the freeze ends early, which
// is safe because the copy is then refused.
func (f *freezes) resume() {
	for v, s := range f.ledger.decided.Services {
		if !s.ThawAt.IsZero() {
			f.thawAfter(v, min(s.ThawAt.Sub(f.step.now), s.FreezeLimit))
		}
	}
}

// expire ends the freezes whose limits have expired. Like a thaw, that cancels the return of a server.
func (f *freezes) expire() {
	for v, s := range f.ledger.decided.Services {
		if s.ThawAt.IsZero() || f.step.now.Before(s.ThawAt) {
			continue
		}
		f.step.emit(FreezeExpired{v})
		f.ledger.changeNow(func(d *Decisions) {
			d.thaw(v)
			d.Services[v].HasFreezeExpired = true
		})
	}
}

// missingCommands returns the command lines that would freeze the stateful services which are not frozen yet, or "". It leaves out
// the service with the index except, which may be None.
func (f *freezes) missingCommands(except int) string {
	var all []string
	for _, v := range f.ledger.stateful {
		if v != except && !f.isFrozen(v) {
			all = append(all, "sttcp service freeze "+f.catalog[v].Name)
		}
	}
	return strings.Join(all, "; ")
}

// checkLimit refuses a time limit that would shorten the freeze in force, because somebody else may rely on that freeze.
func (f *freezes) checkLimit(c command) error {
	if c.Action != FreezeService || c.Limit == 0 || !f.isFrozen(c.Target) {
		return nil
	}
	if end := f.ledger.service(c.Target).ThawAt; end.IsZero() || end.After(f.step.now.Add(c.Limit)) {
		return fmt.Errorf("freeze %s: %w: it is already frozen for longer; first run sttcp service thaw %[1]s", c.Name, ErrNotReady)
	}
	return nil
}

// checkThaw refuses a thaw that names freeze IDs if the current freeze is not among them. So a script cannot end somebody
// else's freeze.
func (f *freezes) checkThaw(c command) error {
	if len(c.FreezeIDs) == 0 || !f.isFrozen(c.Target) {
		return nil
	}
	if id := f.id(c.Target); !slices.Contains(c.FreezeIDs, id) {
		return fmt.Errorf("thaw %s: %w: it has another freeze now, with the ID %s, which goes on", c.Name, ErrNotReady, id)
	}
	return nil
}

// checkCopy refuses `ready --copied` if the freeze in which the copy was made has ended, because clients may have
// written since. If the command names freeze IDs, it must name every freeze that it would end, because somebody else may
// still be copying under another freeze.
func (f *freezes) checkCopy(c command) error {
	const remedy = "so the copy may be out of date. Repeat the freeze and the copy"
	for _, id := range c.FreezeIDs {
		hasID := func(s *catalog.Service) bool { return f.isFrozen(s.Index) && f.id(s.Index) == id }
		if !slices.ContainsFunc(f.catalog, hasID) {
			return fmt.Errorf("ready %s: %w: the freeze %q is not in force, %s", c.Name, ErrNotReady, id, remedy)
		}
	}
	for _, s := range c.services {
		if f.ledger.service(s.Index).HasFreezeExpired && f.ledger.needsCopy(s.Index, c.Target) {
			return fmt.Errorf("ready %s: %w: the freeze of service %s has reached its time limit, %s", c.Name, ErrNotReady, s.Name, remedy)
		}
		isOtherFreeze := len(c.FreezeIDs) > 0 && f.isFrozen(s.Index) && !slices.Contains(c.FreezeIDs, f.id(s.Index))
		if isOtherFreeze && f.ledger.needsCopy(s.Index, c.Target) {
			return fmt.Errorf("ready %s: %w: service %s needs a copy too. If it has got one, also name its freeze with --freeze",
				c.Name, ErrNotReady, s.Name)
		}
	}
	return nil
}

// ofFiles returns the IDs of the freezes of FTP and SSH that a command covers. They must last until the return is complete:
// the whole machine is out until then, so it would miss the first write.
func (f *freezes) ofFiles(c command) (ids []string) {
	for _, s := range c.services {
		id := f.id(s.Index)
		isCovered := len(c.FreezeIDs) == 0 || slices.Contains(c.FreezeIDs, id)
		if s.Config.Does().MirrorsFiles && id != "" && isCovered {
			ids = append(ids, id)
		}
	}
	return ids
}

// coversCopy reports whether a command's --copied applies to the stateless service v. If the command also covers stateful
// services, the operator may have copied only their data, so v counts only if it is frozen too.
func (f *freezes) coversCopy(c command, v int) bool {
	return c.Copied && (f.isFrozen(v) || !c.concernsStateful())
}
