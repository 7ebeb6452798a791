//go:build cgo

package model

import (
	"slices"

	"sttcp/proxy/types/conn"
)

// A limit may excuse a prompt error. It excuses a wait only while a direct connection would wait too, while no daemon runs, or in
// one of the situations that waitsAfterSeveralFailures lists.

// wait is the time since the client's connection has last made progress.
type wait struct {
	position     [4]uint32 // of the client when the wait began
	since        int64
	excusedUntil int64
	hasLostReset bool // the network has lost a RST, which nobody retransmits

	filteredKeepAlives int // that a firewall has kept from the client in a recovery, or after a reset
}

// gateWait is the time for which the daemon has seen the gate hold one byte. The client's own data do not end that wait.
type gateWait struct {
	round    int
	position uint32
	duration int64
}

// recordWait runs before the time advances to the next event.
func (w *world) recordWait(next int64) {
	c := w.client
	if w.plane == nil || c.ended != 0 || next == w.now {
		return
	}
	position := [4]uint32{uint32(c.round), c.rcv(), c.una, c.end()}
	if position != w.wait.position || !c.isWaiting() {
		w.wait = wait{position: position, since: w.now, hasLostReset: w.wait.hasLostReset && position[0] == w.wait.position[0]}
	}
	hasNoGateway := w.stopped() && !w.second.knows() // the only daemon that knew the client has died
	if w.isDaemonAway() || hasNoGateway || w.wouldWaitDirectly() || w.waitsAfterSeveralFailures() {
		w.excuseWait(next)
	}
	w.checkGateTimeout(next - w.now)
}

// isWaiting reports whether the client waits for the handshake, a response or the FIN.
func (c *client) isWaiting() bool {
	awaitsResponse, awaitsFIN := c.message <= c.asked, c.message > len(c.world.exchanges)
	isInUse := c.state == open && !c.orphan
	return c.state == synSent || isInUse && (awaitsResponse || awaitsFIN)
}

// excuseWait excuses the wait up to a time, and until the next retransmission after that time.
func (w *world) excuseWait(until int64) {
	w.wait.excusedUntil = until + min(until-w.wait.since, rtoMax)
}

// wouldWaitDirectly reports whether the client would wait now on a direct connection to its present server.
func (w *world) wouldWaitDirectly() bool {
	v := w.servers[w.awaitedServer()]
	isThinking := slices.ContainsFunc(v.handlers, func(h *handler) bool { return h.tcp == v.tcp && (h.work.due != 0 || h.accepting.due != 0) })
	hasVanished := v.wasRebooted || v.timedOut || v.hasEndedUnheard() // it has sent neither a FIN nor a RST
	leavesSYNUnanswered := w.client.state == synSent && v.ignoresSYNs()
	isServerSilent := v.hangs() || isThinking || hasVanished || w.unreachable(v.node) || leavesSYNUnanswered
	isClientAway := w.unreachable(clientEnd) || w.client.unread() > 0
	return isServerSilent || isClientAway || w.wait.hasLostReset || w.frozen.has(w.now)
}

// awaitedServer returns the client's present server. That is the backup if only the backup could still serve the client.
func (w *world) awaitedServer() uint8 {
	c := &w.serving().conn
	primary := uint8(c.primary)
	if hasLeg(c, primary^1) && (!hasLeg(c, primary) || w.keeper.awaitsSuccessor(primary) || w.staysWithHungBackup()) {
		return primary ^ 1
	}
	return primary
}

// waitsAfterSeveralFailures reports whether the client waits because two independent failures have coincided. The core has a
// comment at each rule.
func (w *world) waitsAfterSeveralFailures() bool {
	return w.awaitsDownServerInRecovery() || w.awaitsRequestAfterMissedFailover() || w.hasMissedBlindReset() || w.awaitsPrimaryAfterTwoLosses()
}

// isRecoveringInTime reports whether a successor is recovering the connection, and the recovery's deadline has not passed.
func (w *world) isRecoveringInTime() bool {
	c := &w.serving().conn
	return phaseOf(c) == conn.PhaseRecovering && w.now-w.timeOf(c.opened_at) < conn.RecoveryTimeout.Milliseconds()
}

// awaitsDownServerInRecovery reports whether the gateway has failed, and its successor waits for a server whose program has exited,
// and whose firewall sends no RST. A server that is only cut off looks the same, and may return.
func (w *world) awaitsDownServerInRecovery() bool {
	v := w.servers[w.serving().conn.primary]
	return w.isRecoveringInTime() && w.serving().conn.leg[v.node].state == legRecovering && v.ignoresSYNs()
}

// awaitsRequestAfterMissedFailover reports whether the standby has missed a failover, the gateway has died, and the previous primary
// has returned without a request to which the client has no response yet. See may_never_catch_up().
func (w *world) awaitsRequestAfterMissedFailover() bool {
	c := &w.serving().conn
	primary := uint8(c.primary)
	lacksRequest := conn.Before(uint32(c.leg[primary].rcv_nxt), uint32(c.leg[primary^1].rcv_nxt))
	hasNoResponse := !conn.Before(uint32(c.leg[primary].snd_nxt)+1, w.client.rcv())
	return w.isRecoveringInTime() && !hasLeg(&w.plane.conn, primary) && lacksRequest && hasNoResponse
}

// hasMissedBlindReset reports whether the gateway and the last server have failed, and a firewall has dropped each keep-alive with
// which the successor has asked for the client's numbers. See follow_up_reset().
func (w *world) hasMissedBlindReset() bool {
	c := &w.serving().conn
	hasGivenUp := phaseOf(c) == conn.PhaseClosed && w.wait.filteredKeepAlives >= keepAlives
	isUnanswered := phaseOf(c) == conn.PhaseRecovering && c.client.checked_at == 0 && w.wait.filteredKeepAlives > 0
	isBlind := conn.TakeoverState(c.takeover) == conn.TakeoverEstimated
	return isBlind && w.hasOneFailed() && (hasGivenUp || isUnanswered)
}

// awaitsPrimaryAfterTwoLosses reports whether both servers of a stateful service have lost data, and the primary has not returned.
// See decide_stateful_close().
func (w *world) awaitsPrimaryAfterTwoLosses() bool {
	disk := &w.keeper.disk
	haveLostData := w.stateful && len(disk.Servers) > 0 && disk.Servers[0].Missed != nil && disk.Servers[1].Missed != nil
	return haveLostData && !w.servers[w.keeper.leg(disk.Primary)].healthy()
}

// recordFiltered records that a firewall has dropped a packet.
func (w *world) recordFiltered(p *packet) {
	if w.plane != nil && p.to == clientEnd && !phaseOf(&w.serving().conn).IsOpen() {
		w.wait.filteredKeepAlives++
	}
}

// recordLostPacket excuses the wait for a packet's retransmission.
func (w *world) recordLostPacket(p *packet) {
	w.excuseWait(w.now)
	w.wait.hasLostReset = w.wait.hasLostReset || p.flags&flagRST != 0
}

// checkPrompt checks that a client which a limit has failed has not waited without an excuse.
func (w *world) checkPrompt() {
	if waited := w.now - max(w.wait.since, w.wait.excusedUntil); waited > grace {
		w.violated("wait: %q excuses no wait of %d ms", w.outcome, waited)
	}
}

// checkGateTimeout checks that the daemon never needs its last resort, like deadlocks in proxy/dataplane/datapath.
func (w *world) checkGateTimeout(elapsed int64) {
	c := &w.serving().conn
	isDown := func(l uint8) bool { return hasLeg(c, l) && w.keeper.modes[l] == conn.ServerDown }
	isWatched := !w.isDaemonAway() && !isDown(leg0) && !isDown(leg1)
	isWaiting := isWatched && rawConn(c).WaitsAtGate()
	if !isWaiting || w.gateWait.round != w.client.round || w.gateWait.position != uint32(c.client.acked) {
		w.gateWait = gateWait{round: w.client.round, position: uint32(c.client.acked)}
	}
	if !isWaiting {
		return
	}
	if w.gateWait.duration += elapsed; w.gateWait.duration >= conn.GateTimeout.Milliseconds() {
		w.violated("deadlock: the gate has held the client's next byte for %v", conn.GateTimeout)
	}
}
