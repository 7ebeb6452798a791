package servers

import (
	"cmp"
	"slices"
	"time"
)

// checks requests health checks, and keeps their results.
type checks struct {
	step   *step
	ledger *ledger

	programs [][]checkResults
}

// checkResults is what the health checks have shown about one program.
type checkResults struct {
	answered  time.Time // beginning of the last check in which the server accepted the connection
	replied   time.Time // beginning of the last check that the program answered as expected
	failed    time.Time // beginning of the last check that failed
	reacted   time.Time // beginning of the last check to which the program has reacted in any way
	hasRun    bool      // it has passed a check, or a former daemon has served its service
	identity  string    // hash of the text that the last check has captured, see identityOf
	whyDown   string    // Health.Reason of the last event; "" if this group has had none
	elsewhere bool      // another gateway reaches the server and can take over
	isFailing bool      // see Failing
}

func (p checkResults) hasFailedLast() bool { return p.failed.After(p.answered) }
func (p checkResults) hasPassedLast() bool { return p.answered.After(p.failed) }

func (c *checks) of(v, i int) checkResults { return c.programs[v][i] }

// request requests immediate health checks of all stateful services on server i.
func (c *checks) request(i int) {
	for _, v := range c.ledger.stateful {
		c.step.emitOnce(Check{Service: v, Server: i})
	}
}

func (c *checks) requestAll() {
	for i := range c.ledger.servers {
		c.request(i)
	}
}

func (c *checks) noteFormerRun(v, i int)      { c.programs[v][i].hasRun = true }
func (c *checks) noteFailing(v, i int)        { c.programs[v][i].isFailing = true }
func (c *checks) noteReachedNowhere(v, i int) { c.programs[v][i].elsewhere = false }

func (c *checks) noteResult(e Checked) {
	p := &c.programs[e.Service][e.Server]
	if e.Result == Reacted || e.Result == Answered {
		p.reacted = later(p.reacted, e.Began)
	}
	p.elsewhere = e.Elsewhere
	switch e.Result {
	case Answered:
		p.replied = later(p.replied, e.Began)
		p.identity = identityOf(e.Identity)
		fallthrough
	case Accepted:
		p.answered = later(p.answered, e.Began)
		p.hasRun = true
	case Refused, Silent:
		p.failed = later(p.failed, e.Began)
	}
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// noteHealth records that a server is up or down, and reports whether the server has just failed.
func (c *checks) noteHealth(e Health) (wentDown bool) {
	p := &c.programs[e.Service][e.Server]
	wentDown = !e.Up && !c.ledger.isDown(e.Service, e.Server) && e.Failure != NotChecked
	p.whyDown = e.Reason
	p.isFailing = false
	if e.Up && c.areAllDown(e.Service) {
		c.excuseOutage(e.Service, e.Server)
	}
	c.ledger.changeProgram(e.Service, e.Server, func(p *ProgramDecisions) {
		p.IsExcused = e.IsExcused && (wentDown || p.IsExcused)
		p.Down = cmp.Or(e.Failure, CheckFailed)
		if e.Up {
			p.Down = ""
		}
		p.Hangs = e.Hangs
		p.DropsLegs = e.DropsLegs
		p.Declines = !e.Up && (p.Declines || e.Declines)
	})
	return wentDown
}

func (c *checks) areAllDown(v int) bool {
	return !slices.ContainsFunc(c.ledger.servers, func(i int) bool { return !c.ledger.isDown(v, i) })
}

// excuseOutage excuses the other servers when the first server of service v returns from an outage of all. The gateway itself may
// have been cut off. Without the excuse, the server whose check happens to pass first would cost the others their legs.
func (c *checks) excuseOutage(v, first int) {
	for i := range c.ledger.servers {
		if i != first {
			c.ledger.changeProgram(v, i, func(p *ProgramDecisions) { p.IsExcused = true })
			c.step.emit(Check{Service: v, Server: i})
		}
	}
}

// worksSince reports whether all stateful programs of a server have passed a check that began at `since` or
// later, and have not failed one after that.
func (c *checks) worksSince(i int, since time.Time) bool {
	for _, v := range c.ledger.stateful {
		if p := c.of(v, i); p.answered.Before(since) || !p.hasPassedLast() {
			return false
		}
	}
	return true
}

func (c *checks) isWorking(i int) bool { return c.worksSince(i, time.Time{}) }

// status returns the state of a server as far as its health determines that state.
func (c *checks) status(v, i int) Status {
	switch p := c.ledger.program(v, i); {
	case p.Down != "":
		return Status{State: Down, Reason: cmp.Or(c.of(v, i).whyDown, p.Down.Text())}
	case p.Waits:
		return Status{State: Down, Reason: "it was down, and rejoin is manual"}
	}
	return Status{State: Up}
}
