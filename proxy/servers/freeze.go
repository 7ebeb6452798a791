package servers

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"sttcp/proxy/types/catalog"
	"sttcp/takeover/clock"
)

// freezeManager starts freezes, enforces their time limits, and rejects commands that would break them.
type freezeManager struct {
	catalog   catalog.Group
	step      *currentEvent
	hardState *hardState
}

func (f *freezeManager) isFrozen(svc int) bool { return !f.hardState.service(svc).Frozen.IsZero() }

// id returns the ID of a service's freeze, or "" if the service is not frozen.
func (f *freezeManager) id(svc int) string { return f.hardState.service(svc).FreezeID }

// begin starts a freeze of service svc, replacing any current freeze. The new freeze has a new ID, so that a copy made during
// the previous freeze, which may be outdated, is not accepted for it.
func (f *freezeManager) begin(svc int, limit time.Duration) {
	f.hardState.changeNow(func(d *Decisions) {
		d.thaw(svc)
		d.Services[svc].Frozen = clock.Of(f.step.now)
		d.Services[svc].FreezeID = strconv.FormatInt(f.step.now.UnixNano(), 36)
		d.Services[svc].FreezeLimit = limit
	})
	if limit > 0 {
		f.step.emit(SetTimer{f.hardState.service(svc).thawAt()})
	}
}

// resume restarts the timers of freezes that a previous daemon started, possibly on another gateway. After a reboot, only the
// wall clock records when a freeze began. If that clock has stepped forward, the freeze ends early, which is safe because the
// copy is then refused. If it has stepped back, the whole limit may begin again.
func (f *freezeManager) resume() {
	for _, s := range f.hardState.decided.Services {
		if s.FreezeLimit > 0 {
			f.hardState.changeNow(func(*Decisions) {}) // stores Frozen by this boot's clock, so that no reload extends the freeze
			f.step.emit(SetTimer{s.thawAt()})
		}
	}
}

// expire ends the freezes whose limits have expired. Like a thaw, this cancels any pending return of a stale server.
//
// A freeze outlasts its limit while no daemon runs. After a reboot, a wall clock that is ahead ends the freeze early, and a clock
// that is behind prolongs the freeze by at most the whole limit.
func (f *freezeManager) expire() {
	for svc, s := range f.hardState.decided.Services {
		if s.FreezeLimit == 0 || f.step.now.Before(s.thawAt()) {
			continue
		}
		f.step.emit(FreezeExpired{svc})
		f.hardState.changeNow(func(d *Decisions) {
			d.thaw(svc)
			d.Services[svc].HasFreezeExpired = true
		})
	}
}

// missingCommands returns the command lines that would freeze the stateful services that are not frozen yet, or "". It omits
// the service with the index except, which may be None.
func (f *freezeManager) missingCommands(except int) string {
	var all []string
	for _, svc := range f.hardState.stateful {
		if svc != except && !f.isFrozen(svc) {
			all = append(all, "sttcp service freeze "+f.catalog[svc].Name)
		}
	}
	return strings.Join(all, "; ")
}

// checkLimit refuses a time limit that would shorten the current freeze, because somebody else may rely on that freeze.
func (f *freezeManager) checkLimit(c command) error {
	if c.Action != FreezeService || c.Limit == 0 || !f.isFrozen(c.Target) {
		return nil
	}
	if end := f.hardState.service(c.Target).thawAt(); end.IsZero() || end.After(f.step.now.Add(c.Limit)) {
		return fmt.Errorf("freeze %s: %w: it is already frozen for longer; first run sttcp service thaw %[1]s", c.Name, ErrNotReady)
	}
	return nil
}

// checkThaw refuses a thaw that names freeze IDs if the current freeze is not among them. This keeps a script from ending
// somebody else's freeze.
func (f *freezeManager) checkThaw(c command) error {
	if len(c.FreezeIDs) == 0 || !f.isFrozen(c.Target) {
		return nil
	}
	if id := f.id(c.Target); !slices.Contains(c.FreezeIDs, id) {
		return fmt.Errorf("thaw %s: %w: it has another freeze now, with the ID %s, which remains in effect", c.Name, ErrNotReady, id)
	}
	return nil
}

// checkCopy refuses `ready --copied` if the freeze in which the copy was made has ended, because clients may have
// written since. If the command names freeze IDs, it must name every freeze that it would end, because somebody else may
// still be copying under another freeze.
func (f *freezeManager) checkCopy(c command) error {
	const remedy = "so the copy may be out of date. Repeat the freeze and the copy"
	for _, id := range c.FreezeIDs {
		hasID := func(s *catalog.Service) bool { return f.isFrozen(s.Index) && f.id(s.Index) == id }
		if !slices.ContainsFunc(f.catalog, hasID) {
			return fmt.Errorf("ready %s: %w: the freeze %q is not in force, %s", c.Name, ErrNotReady, id, remedy)
		}
	}
	for _, s := range c.services {
		if f.hardState.service(s.Index).HasFreezeExpired && f.hardState.needsCopy(s.Index, c.Target) {
			return fmt.Errorf("ready %s: %w: the freeze of service %s has reached its time limit, %s", c.Name, ErrNotReady, s.Name, remedy)
		}
		isOtherFreeze := len(c.FreezeIDs) > 0 && f.isFrozen(s.Index) && !slices.Contains(c.FreezeIDs, f.id(s.Index))
		if isOtherFreeze && f.hardState.needsCopy(s.Index, c.Target) {
			return fmt.Errorf("ready %s: %w: service %s needs a copy too. If you have made one, also name its freeze with --freeze",
				c.Name, ErrNotReady, s.Name)
		}
	}
	return nil
}

// ofFiles returns the IDs of the FTP and SSH freezes that a command covers. These freezes must last until the server's return
// is complete: the whole machine is out of service until then, and would miss the first write.
func (f *freezeManager) ofFiles(c command) (ids []string) {
	for _, s := range c.services {
		id := f.id(s.Index)
		isCovered := len(c.FreezeIDs) == 0 || slices.Contains(c.FreezeIDs, id)
		if s.Config.Traits().MirrorsFiles && id != "" && isCovered {
			ids = append(ids, id)
		}
	}
	return ids
}

// coversCopy reports whether a command's --copied applies to the stateless service svc. If the command also covers stateful
// services, the operator may have copied only their data, so svc is covered only if it is frozen too.
func (f *freezeManager) coversCopy(c command, svc int) bool {
	return c.Copied && (f.isFrozen(svc) || !c.concernsStateful())
}
