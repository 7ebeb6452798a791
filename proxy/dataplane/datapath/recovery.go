package datapath

import (
	"sync/atomic"

	"sttcp/proxy/types/conn"
)

// recoveryTimers has the timer of each connection that this gateway is recovering after a takeover.
type recoveryTimers struct {
	table        *connTable
	servers      *ServerTable
	services     *ServiceTable
	prev, timers map[conn.ID]conn.RecoveryTimer // from the previous and the current round of Maintain
}

// beginRound forgets the timers that the last round did not see.
func (r *recoveryTimers) beginRound() { r.prev, r.timers = r.timers, map[conn.ID]conn.RecoveryTimer{} }

// next advances a connection's timer in this round, and returns the command that is due, or conn.CommandNone. The timer restarts
// whenever the data plane sends no probes, as without a lease.
func (r *recoveryTimers) next(id conn.ID, e *tableEntry, now int64) conn.CommandKind {
	if e.Conn.Phase != conn.PhaseRecovering || !r.table.isForwardedHere(e) || !r.table.mayAnswer(e) {
		return conn.CommandNone
	}
	if r.hasLostServerWithGateway(e, now) {
		return conn.CommandRecoveryTimeout
	}
	timer := r.prev[id]
	command := timer.Next(&e.Conn, [2]int64{r.aliveAt(e.Server[0]), r.aliveAt(e.Server[1])}, now)
	r.timers[id] = timer
	return command
}

// aliveAt returns when a server has last passed a check, or has begun a response on any connection.
func (r *recoveryTimers) aliveAt(server uint16) int64 {
	server &= maxServerID
	return max(r.servers.passedAt[server].Load(), atomic.LoadInt64(&r.table.globals.RespondedAt[server]))
}

// hasLostServerWithGateway reports whether the only leg of an HTTP connection has ignored the probes of a takeover for a while, at a
// server that is down while another one is up. Nobody knows this connection's open requests, so none can be retried, and only a
// reset ends the client's wait (H10 in proxy/streams/join/resume).
func (r *recoveryTimers) hasLostServerWithGateway(e *tableEntry, now int64) bool {
	primary := int(e.Conn.Primary & 1)
	if e.HasLeg(1 - primary) {
		return false
	}
	service, leg := r.services.get(e.Service), &e.Conn.Leg[primary]
	isSilent := leg.Awaited != 0 && conn.Elapsed(now, leg.AwaitedAt) > unreachableAfter
	return service.Resumes && isSilent && r.table.serverState(e.Server[primary]) == conn.ServerDown
}
