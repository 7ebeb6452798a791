package role

import (
	"bytes"
	"cmp"
	"strings"
	"time"

	"sttcp/cluster/lease"
)

const (
	// pauseLeases is for how many lease periods an active gateway may lack a majority before it stands by. Stateful services pause during
	// that time. Without this limit they could pause forever, because no standby takes over while the address replies.
	pauseLeases = 5
	// promiseTime is how much longer the gateway waits if a majority has promised its ballot. It then hands over to a standby that is in
	// sync, because it may be starved, or its disk may hang. Any other standby would make the backups stale.
	promiseTime = 10 * time.Second
	// restartLeases is the length of the extended lease that covers a planned restart of the daemon, in lease periods. BGP's graceful
	// restart (RFC 4724) is based on the same idea.
	restartLeases = 5
	// renewalsPerLease is how often a holder renews within the length of a lease, so that a daemon may stall for most of that time.
	renewalsPerLease = 8
	// retriesPerHeartbeat is how often per heartbeat a gateway without the lease may ask for it. It asks more often than a
	// holder renews, so that it gets the lease soon after the holder relinquishes it.
	retriesPerHeartbeat = 8
)

// leasePeriod is the state of one period as the active gateway of a shard that needs a lease. A lease period continues across a lapse of
// the lease, unless another gateway has held the lease in between. A lapse therefore does not lose the decisions that are still being
// written to the voters.
type leasePeriod struct {
	leads    bool          // Step has already returned Lead
	until    time.Time     // end of the lease, as last given to the data plane
	waited   time.Duration // time without the lease, while another gateway might have obtained it; see countWait
	unheard  time.Duration // time since a majority last promised this gateway's ballot; see countWait
	proposal *QuorumWrite  // the last call of Propose
	whyEnded StandbyReason
}

// QuorumWrite is the progress of StateMachine.Propose.
type QuorumWrite struct {
	decisions []byte
	beganAt   time.Time
	Result    QuorumWriteResult
}

// QuorumWriteResult is the outcome of a QuorumWrite.
type QuorumWriteResult uint8

const (
	Pending   QuorumWriteResult = iota
	Stored                      // a majority of the voters has the decisions on disk
	Abandoned                   // the gateway has become standby, or newer decisions have replaced these
)

func (w *QuorumWrite) isPending() bool { return w != nil && w.Result == Pending }

// end sets the result of a pending write.
func (w *QuorumWrite) end(result QuorumWriteResult) {
	if w.isPending() {
		w.Result = result
	}
}

func (m *StateMachine) endLeasePeriod() {
	m.leasePeriod.proposal.end(Abandoned)
	m.leasePeriod = leasePeriod{}
}

// Propose starts storing decisions about servers with the lease. A later Step sets the result.
func (m *StateMachine) Propose(now time.Time, decisions []byte) *QuorumWrite {
	if !m.leasePeriod.leads {
		return &QuorumWrite{Result: Abandoned}
	}
	if last := m.leasePeriod.proposal; last == nil || !bytes.Equal(last.decisions, decisions) {
		last.end(Abandoned)
		m.leasePeriod.proposal = &QuorumWrite{decisions: decisions, beganAt: now}
		m.requestedAt = time.Time{}
	}
	return m.leasePeriod.proposal
}

// HandleReply handles a voter's reply to RequestLease.
func (m *StateMachine) HandleReply(now time.Time, node string, a lease.Reply) {
	if m.candidate == nil {
		return
	}
	if a.NeedsHigherBallot && a.Ballot == m.candidate.Ballot() { // as a successor's first request usually does, while clients wait
		m.requestedAt = time.Time{}
	}
	hasAdvanced := m.candidate.HandleReply(now.UnixNano(), node, a)
	if hasAdvanced && m.candidate.Phase() == lease.Elected {
		m.requestedAt = time.Time{}
	}
}

// PrepareRestart makes the gateway ask for leases that outlast a restart of its daemon.
func (m *StateMachine) PrepareRestart() {
	m.leaseLength = restartLeases * m.c.Timeout
	m.requestedAt = time.Time{}
}

// IsReadyForRestart reports whether the extended lease of PrepareRestart has been applied to the data plane and to the
// address's lifetime. It is also true if this gateway needs no lease.
func (m *StateMachine) IsReadyForRestart(now time.Time) bool {
	if m.candidate == nil || !m.isServing {
		return true
	}
	isLong := m.leasePeriod.until.Sub(now) > m.leaseLength/2
	return isLong && m.inProgress == nil
}

// Obstacle describes what is blocking this gateway's lease; see lease.Candidate.Obstacle.
func (m *StateMachine) Obstacle(now time.Time) string {
	if !m.wantsLease() {
		return ""
	}
	obstacle := m.candidate.Obstacle()
	if m.pause(now) > 0 {
		return "stateful services are paused: " + cmp.Or(obstacle, "the voters or their disks are slow")
	}
	if w := m.leasePeriod.proposal; w.isPending() && now.Sub(w.beganAt) > m.c.Timeout {
		return "a decision about servers is waiting for the disks of " + strings.Join(m.candidate.LateVoters(), ", ")
	}
	return obstacle
}

// pause returns the time since the data plane's lease lapsed, or 0.
func (m *StateMachine) pause(now time.Time) time.Duration {
	if m.leasePeriod.until.IsZero() {
		return 0
	}
	return max(0, now.Sub(m.leasePeriod.until))
}

func (m *StateMachine) holdsLease(now time.Time) bool { return m.candidate.Holds(now.UnixNano()) }

func (m *StateMachine) wantsLease() bool {
	if m.candidate == nil || m.awaitsHandover() {
		return false
	}
	return m.isActive() || m.State().IsCandidate
}

// followLease tells the election when the lease is won or lost.
func (m *StateMachine) followLease(now time.Time) {
	if m.candidate == nil {
		return
	}
	if m.State().IsCandidate && m.holdsLease(now) {
		m.Win(now)
	}
	m.followHolder()
	if !m.isActive() {
		return
	}
	if m.holdsLease(now) {
		m.leasePeriod.waited, m.leasePeriod.unheard = 0, 0
		m.continueWrite()
	} else {
		m.countWait(now)
		m.makeWay(now)
	}
	m.leasePeriod.whyEnded = m.whyStepDown()
	if m.leasePeriod.whyEnded != "" {
		m.StepDown(now, m.leasePeriod.whyEnded == superseded)
	}
}

// makeWay hands over if this gateway has been too slow to obtain a lease that a majority has promised; see promiseTime.
func (m *StateMachine) makeWay(now time.Time) {
	if m.leasePeriod.waited < pauseLeases*m.c.Timeout+promiseTime {
		return
	}
	if successors := m.Successors(); len(successors) > 0 {
		m.RequestSwitchover(now, successors[0])
	}
}

// countWait counts the time since the last step, in which this active gateway had no lease.
func (m *StateMachine) countWait(now time.Time) {
	p, elapsed := &m.leasePeriod, now.Sub(m.steppedAt)
	support := m.candidate.Support(now.Add(-m.c.LeaseLength).UnixNano())
	if support != lease.AwaitsDisks {
		p.waited += min(elapsed, m.c.Heartbeat) // a stall counts a little, so that a starved gateway makes way in the end
	}
	if support != lease.NoMajority {
		p.unheard = 0
	} else if hasStalled := elapsed > m.c.Heartbeat; !hasStalled { // after a stall, the voters' replies may wait unread
		p.unheard += elapsed
	}
}

// whyStepDown returns why an active gateway must become standby, or "". A short lapse of the lease is not enough, because standing by would
// reset the TLS, SSH and FTP clients.
func (m *StateMachine) whyStepDown() StandbyReason {
	// Another gateway held the lease in the meantime, so this gateway's decisions and sequence numbers may be outdated.
	if m.hasBegunToServe() && m.candidate.IsSuperseded() {
		return superseded
	}
	if m.leasePeriod.unheard >= pauseLeases*m.c.Timeout {
		return noMajority
	}
	return ""
}

// continueWrite hands the pending decisions to the candidate and completes the write when a majority has them. It repeats this at every
// step, because a lapse may have started a new ballot since Propose was called.
func (m *StateMachine) continueWrite() {
	w := m.leasePeriod.proposal
	if !w.isPending() {
		return
	}
	version := m.candidate.Write(w.decisions)
	if m.candidate.Written() >= version {
		w.end(Stored)
	}
}

func (m *StateMachine) lead(now time.Time) Effect {
	if m.candidate == nil || m.leasePeriod.leads || !m.mayServe(now) {
		return nil
	}
	m.leasePeriod.leads = true
	return Lead{Ballot: m.candidate.Ballot(), Voters: m.candidate.Voters(), Decisions: m.candidate.Value(), InSync: m.WasSynced()}
}

func (m *StateMachine) applyLease(now time.Time) Effect {
	if !m.leasePeriod.leads || !m.holdsLease(now) {
		return nil
	}
	next := SetLease{Until: time.Unix(0, m.candidate.Until()), Pause: m.pause(now)}
	if !next.Until.After(m.leasePeriod.until) {
		return nil
	}
	if m.candidate.IsWritten() {
		next.Voters = m.candidate.Voters()
	}
	m.leasePeriod.until = next.Until
	return next
}

func (m *StateMachine) requestLease(now time.Time) Effect {
	if !m.wantsLease() {
		return nil
	}
	interval := min(m.c.Heartbeat, m.c.LeaseLength/renewalsPerLease)
	if !m.holdsLease(now) {
		interval = m.c.Heartbeat / retriesPerHeartbeat
	}
	if now.Sub(m.requestedAt) < interval {
		return nil
	}
	m.requestedAt = now
	return RequestLease{m.candidate.NextRequest(now.UnixNano(), m.leaseLength)}
}

func (m *StateMachine) relinquishLease(time.Time) Effect {
	if m.candidate == nil || m.wantsLease() || m.candidate.Phase() == lease.Requesting {
		return nil
	}
	return RequestLease{m.candidate.Relinquish()}
}
