package join

import (
	"slices"
	"time"

	"sttcp/proxy/servers/state"
	"sttcp/proxy/streams/join/follow"
	"sttcp/proxy/streams/join/pool"
	"sttcp/proxy/types/conn"
)

// joinPolicy decides when one connection needs a new leg. The service's mode selects one of four types: statefulPolicy,
// mirrorPolicy, movePolicy and resume.Policy.
type joinPolicy interface {
	// WatchServer reports whether the connection's only server has failed. With two legs the data plane fails over automatically,
	// so the result is false. Each advance calls it once.
	WatchServer(now time.Time, st *conn.StreamState) (hasFailed bool)
	// Need returns how the connection's legs should change, whether or not its session permits a join. It changes nothing.
	Need(st *conn.StreamState) pool.LegChange
}

// statefulPolicy gives a connection a new leg only at the server that an operator is bringing back with `server ready`.
type statefulPolicy struct {
	service *pool.Service
	choice  *pool.ServerChoice
}

func (*statefulPolicy) WatchServer(time.Time, *conn.StreamState) (hasFailed bool) { return false }

func (p *statefulPolicy) Need(st *conn.StreamState) pool.LegChange {
	task := p.service.Task
	returning := p.service.Member(task.Server)
	isReturn := task.Kind == state.Replay || task.Kind == state.SwitchOn
	if !isReturn || returning == nil {
		return pool.LegChange{}
	}
	if st.HasLegAt(returning.ID) && p.service.StateOf(returning.ID) != conn.ServerOut {
		return pool.LegChange{}
	}
	n := pool.LegChange{IsWanted: true}
	if p.choice.Retry.MayTry(returning.ID) {
		n.Servers = []*pool.Server{returning}
	}
	if st.HasLegAt(returning.ID) { // the data plane drops that leg on the next command
		n.Leaves = true
		n.Leg = slices.IndexFunc(st.Legs[:], func(l conn.Leg) bool { return l.Server == returning.ID })
	}
	return n
}

// mirrorPolicy keeps two legs on a connection of a stateless service. The connection needs a new leg if it has no backup, or
// if one of its legs must be replaced.
type mirrorPolicy struct {
	service  *pool.Service
	choice   *pool.ServerChoice
	outlived []uint16 // servers that may have crashed or restarted since the connection's leg to them was opened

	isBackupReset bool // the connection has no backup because a server reset its leg
}

// mirror returns the connection's policy if it is a mirrorPolicy, and nil otherwise.
func (c *trackedConn) mirror() *mirrorPolicy {
	p, _ := c.policy.(*mirrorPolicy)
	return p
}

func (*mirrorPolicy) WatchServer(time.Time, *conn.StreamState) (hasFailed bool) { return false }

func (p *mirrorPolicy) Need(st *conn.StreamState) pool.LegChange {
	if !st.BackupLeg().Up {
		return pool.LegChange{IsWanted: !p.service.ClosesIdle, Servers: p.choice.Candidates(st)}
	}
	for _, leg := range []int{1 - st.Primary, st.Primary} {
		if p.mustReplace(st, leg) {
			return pool.LegChange{IsWanted: true, Servers: p.choice.Candidates(st), Leaves: true, Leg: leg}
		}
	}
	return pool.LegChange{}
}

// mustReplace reports whether one of two live legs must be dropped for a new leg. A leg at a failed or drained server is
// dropped at once, because that server may restart and forget the connection. A backup is also dropped if it could not take
// over.
func (p *mirrorPolicy) mustReplace(st *conn.StreamState, leg int) bool {
	otherIsUp := p.service.StateOf(st.Legs[1-leg].Server) == conn.ServerUp
	if p.hasLostServer(st.Legs[leg]) && otherIsUp {
		return true
	}
	return leg != st.Primary && p.hasUselessBackup(st)
}

// hasLostServer reports whether a leg's server is not up, or closed the leg because it failed.
func (p *mirrorPolicy) hasLostServer(leg conn.Leg) bool {
	hasCrashed := leg.Ended && p.hasOutlived(leg.Server)
	return p.service.StateOf(leg.Server) != conn.ServerUp || hasCrashed
}

// hasUselessBackup reports whether the backup should be replaced because it has closed. A backup that a healthy server closed
// is replaced only when the primary is drained. Otherwise the gateway would reconnect after each idle timeout, and idle
// connections would never end.
func (p *mirrorPolicy) hasUselessBackup(st *conn.StreamState) bool {
	hasClosedAlone := st.BackupLeg().Ended && !st.PrimaryLeg().Ended
	return hasClosedAlone && p.service.StateOf(st.PrimaryLeg().Server) == conn.ServerDrained
}

func (p *mirrorPolicy) hasOutlived(server uint16) bool { return slices.Contains(p.outlived, server) }

// recordExit records that a server's program seems to have exited.
func (p *mirrorPolicy) recordExit(server uint16) {
	if !p.hasOutlived(server) {
		p.outlived = append(p.outlived, server)
	}
}

// recordNewLeg records that the connection has a new leg to a server, so that server's earlier exits no longer matter.
func (p *mirrorPolicy) recordNewLeg(server uint16) {
	p.outlived = slices.DeleteFunc(p.outlived, func(id uint16) bool { return id == server })
}

// movePolicy replaces the only leg of a connection that does not resume HTTP. The connection moves if its server is drained,
// on an operator's command, or with `on_failure: move` if its server has failed.
type movePolicy struct {
	service *pool.Service
	choice  *pool.ServerChoice
	conn    *follow.Conn
}

func (p *movePolicy) WatchServer(_ time.Time, st *conn.StreamState) (hasFailed bool) {
	leg := st.PrimaryLeg()
	return !leg.IsOpen() || p.service.StateOf(leg.Server).IsFailing()
}

func (p *movePolicy) Need(st *conn.StreamState) pool.LegChange {
	s, leg := p.service, st.PrimaryLeg()
	use := s.StateOf(leg.Server)
	isManual := s.Task.Kind == state.Move
	hasClosed := st.Phase == conn.PhaseParked && (leg.Ended || p.conn.Parking.WasDown)
	hasFailed := use.IsFailing() || use == conn.ServerOut || p.conn.Parking.Cause == follow.Exited

	switch {
	case st.BackupLeg().Up: // a second leg remains from before a reload, and will be dropped
		return pool.LegChange{}
	case isManual && (use != conn.ServerUp || hasClosed):
	case s.StopsClients(), p.conn.MayAwaitFIN(st):
		return pool.LegChange{}
	case use == conn.ServerDrained && !p.conn.Parking.MayEndResponse(leg):
	case hasFailed && s.Config.Traits().MovesOnFailure:
	default:
		return pool.LegChange{}
	}
	n := pool.LegChange{IsWanted: true, Replaces: true, Servers: p.choice.Candidates(st)}
	mayReturn := hasClosed && use == conn.ServerUp && p.choice.Retry.MayTry(leg.Server)
	if mayReturn && len(n.Servers) == 0 {
		n.Servers = []*pool.Server{s.Member(leg.Server)}
	}
	return n
}
