package relay

import (
	"time"

	"sttcp/proxy/support/panics"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/sshproxy/tee"
	"sttcp/proxy/types/conn"
)

const (
	keepAlive = "keepalive@openssh.com"
	// probesPerLimit is the number of keep-alives per lag.limit. A server is considered silent when the other server has answered
	// this many while it has answered none.
	probesPerLimit = 8
	// probesWhenDown is the lower threshold for a server whose health checks fail.
	probesWhenDown = 2
)

// leg is the state of the connection at one server.
type leg struct {
	Leg
	up                   bool
	state                conn.ServerState
	hasUnmirroredForward bool            // it has a forwarded port that the other leg does not have
	probing              bool            // a probe is awaiting its reply
	missed               int             // probes that the other leg has answered in the meantime
	interrupted          []remoteProgram // programs still running here, although their channels have dropped this leg
}

// probeTimer is the timer for probes.
type probeTimer struct {
	timer   *time.Timer
	due     time.Time // zero if the timer is not running
	stopped bool
}

func (t *probeTimer) stop() {
	t.stopped = true
	if t.timer != nil {
		t.timer.Stop()
	}
}

// legPenalty ranks the reasons to stop using a server. New channels avoid the leg with the higher penalty, and that leg is
// closed when its last channel ends.
type legPenalty uint8

const (
	wanted legPenalty = iota
	notUp             // the server is drained or down, but its programs may work
	left              // a channel has left a running program there
	silent
)

var aversionNames = [...]string{notUp: "not up", left: "a channel has left it", silent: "silent"}

func (l *leg) aversion() legPenalty {
	switch {
	case l.isSilent():
		return silent
	case len(l.interrupted) > 0:
		return left
	case l.state != conn.ServerUp:
		return notUp
	}
	return wanted
}

// isSilent reports whether the server has stopped answering, so that open channels must drop it. Failed health checks alone are
// not enough, because sshd's sessions keep working when its listener has died. "When a leg is dead" in docs/design/servers.md
// explains the rule and the reasons for these numbers.
func (l *leg) isSilent() bool {
	return !l.up || l.missed >= probesPerLimit || l.state == conn.ServerDown && l.missed >= probesWhenDown
}

// answers reports whether the peer answers a keep-alive. It waits for the reply, or for the end of the connection.
func (p Peer) answers() bool {
	_, _, err := p.Conn.SendRequest(keepAlive, true, nil)
	return err == nil
}

func (c *connection) hasBackup() bool { return len(c.legs) == tee.Legs && c.legs[0].up && c.legs[1].up }

// hasEqualLegs reports whether the connection has two legs and no reason to prefer one.
func (c *connection) hasEqualLegs() bool {
	return c.hasBackup() && c.legs[0].aversion() == c.legs[1].aversion()
}

// applyServerStates reads the servers' states, and returns a Go channel that is closed when they change.
func (c *connection) applyServerStates() <-chan struct{} {
	_, changed := c.service.Servers()
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, l := range c.legs {
		l.state = c.service.StateOf(l.Server)
		if l.state == conn.ServerOut {
			c.removeLeg(i, "out")
		}
	}
	for ch := range c.channels {
		ch.mayBeUndone = true
	}
	c.reconsider()
	return changed
}

// reconsider re-evaluates all channels after a server's state or responsiveness has changed.
func (c *connection) reconsider() {
	for ch := range c.channels {
		ch.advance()
	}
	c.leaveUnwanted()
}

// leaveUnwanted closes the connection to the worse of two servers (see legPenalty), as soon as no channel or forwarded port
// needs it.
func (c *connection) leaveUnwanted() {
	if !c.hasBackup() || c.hasEqualLegs() {
		return
	}
	worse := 0
	if c.legs[1].aversion() > c.legs[0].aversion() {
		worse = 1
	}
	if c.legs[worse].hasUnmirroredForward {
		return
	}
	for ch := range c.channels {
		if ch.tee.Live(worse) {
			return
		}
	}
	c.removeLeg(worse, aversionNames[c.legs[worse].aversion()])
}

// removeLeg closes the connection to one server. The channels detect this on their own.
func (c *connection) removeLeg(i int, reason string) {
	l := c.legs[i]
	if !l.up {
		return
	}
	if c.hasBackup() {
		c.log().Debug("SSH leg dropped", "server", c.serverName(i), "reason", reason)
		c.promote(1 - i)
	} else if !c.isOver() && !c.clientLeft {
		c.fail(termination.CloseReason{Reason: conn.EndServerLost, Detail: reason})
	}
	l.up = false
	c.disconnect(i)
	if l.hasUnmirroredForward {
		c.fail(termination.CloseReason{Reason: conn.EndServerLost, Detail: "only this server had the forwarded port"})
		c.failTunnel()
	}
	signal(c.wake)
}

// promote makes a leg the primary for new channels.
func (c *connection) promote(i int) {
	if c.primary == i || !c.legs[i].up {
		return
	}
	if !c.isOver() && !c.clientLeft {
		c.service.ReportFailover(c.serverName(c.primary), c.serverName(i))
	}
	c.primary = i
	c.failovers++
}

func (c *connection) serverName(i int) string {
	return termination.ServerName(c.service, c.legs[i].Server)
}

// watchSoon schedules keep-alives to the servers. They are sent only if a channel or request is still waiting by then.
func (c *connection) watchSoon(now time.Time) { c.watchIn(now, c.service.LagLimit()/probesPerLimit) }

func (c *connection) watchIn(now time.Time, wait time.Duration) {
	w, due := &c.probeTimer, now.Add(wait)
	isSooner := w.due.IsZero() || due.Before(w.due)
	if !isSooner || w.stopped || !c.hasBackup() {
		return
	}
	w.due = due
	if w.timer != nil {
		w.timer.Reset(wait)
		return
	}
	w.timer = time.AfterFunc(wait, func() {
		defer panics.Contain(c.abortAfterPanic)
		c.locked(c.probe)
	})
}

// probe sends a keep-alive to each server that has answered the previous keep-alive. A server's silence is measured in replies
// of the other server, not in time, so neither server is blamed while the gateway can reach neither.
func (c *connection) probe() {
	c.probeTimer.due = time.Time{}
	if !c.hasBackup() || !c.isWaiting() {
		return
	}
	for i, l := range c.legs {
		if other := c.legs[1-i]; l.probing && !other.probing {
			l.missed++
		}
	}
	for _, l := range c.legs {
		if !l.probing {
			l.probing = true
			c.spawn(func() { c.awaitReply(l) })
		}
	}
	c.reconsider()
	c.watchSoon(time.Now())
}

// awaitReply probes a leg.
func (c *connection) awaitReply(l *leg) {
	if !l.answers() {
		return
	}
	c.locked(func() {
		l.probing = false
		l.missed = 0
		if c.legs[0].probing || c.legs[1].probing {
			return
		}
		// Both servers have answered. Probe less often the longer the connection is idle, because a terminal whose outputs differ can
		// appear to be waiting for days.
		now := time.Now()
		c.probeTimer.due = time.Time{}
		c.watchIn(now, max(c.service.LagLimit()/probesPerLimit, now.Sub(c.activeAt)/2))
	})
}

func (c *connection) isWaiting() bool {
	for ch := range c.channels {
		if ch.tee.Waiting() {
			return true
		}
	}
	return c.isGlobalRequestPending
}
