package role

import (
	"bytes"
	"cmp"
	"strings"
	"time"

	"sttcp/cluster/lease"
)

const (
	// pauseLeases is how many lease periods an active gateway tries to regain its lease before it stands by. Stateful
	// services pause meanwhile. Without this limit they could pause for ever, because no standby takes over while the address
	// replies.
	pauseLeases = 5
	// restartLeases is the length of the extended lease that covers a planned restart of the daemon, in lease periods. BGP's
	// graceful restart (RFC 4724) has the same idea.
	restartLeases = 5
	// retriesPerHeartbeat is how often per heartbeat a gateway without the lease may ask for it. It asks more often than a
	// holder renews, so that it gets the lease soon after the holder relinquishes it.
	retriesPerHeartbeat = 8
)

// tenure is the state of one period as the active gateway of a shard that needs a lease. A tenure continues across a lapse of
// the lease, unless another gateway has held the lease meanwhile. So a lapse does not lose the decisions that are still being
// written to the voters.
type tenure struct {
	leads    bool          // Step has returned Lead
	until    time.Time     // end of the lease, as last given to the data plane
	waited   time.Duration // time without the lease, not counting stalls of this daemon
	write    *Write        // the last call of Store
	whyEnded Reason
}

// Write is the progress of Machine.Store.
type Write struct {
	decisions []byte
	beganAt   time.Time
	Result    WriteResult
}

// WriteResult says what has become of a Write.
type WriteResult uint8

const (
	Pending   WriteResult = iota
	Stored                // a majority of the voters has the decisions on disk
	Abandoned             // the gateway has become standby, or newer decisions have replaced these
)

func (w *Write) isPending() bool { return w != nil && w.Result == Pending }

// end sets the result of a pending write.
func (w *Write) end(result WriteResult) {
	if w.isPending() {
		w.Result = result
	}
}

func (m *Machine) endTenure() {
	m.tenure.write.end(Abandoned)
	m.tenure = tenure{}
}

// Store begins to store decisions about servers with the lease. A later Step sets the result.
func (m *Machine) Store(now time.Time, decisions []byte) *Write {
	if !m.tenure.leads {
		return &Write{Result: Abandoned}
	}
	if last := m.tenure.write; last == nil || !bytes.Equal(last.decisions, decisions) {
		last.end(Abandoned)
		m.tenure.write = &Write{decisions: decisions, beganAt: now}
		m.requestedAt = time.Time{}
	}
	return m.tenure.write
}

// HandleReply handles a voter's reply to RequestLease.
func (m *Machine) HandleReply(now time.Time, node string, a lease.Reply) {
	if m.candidate == nil {
		return
	}
	hasAdvanced := m.candidate.HandleReply(now.UnixNano(), node, a)
	if hasAdvanced && m.candidate.Phase() == lease.Elected {
		m.requestedAt = time.Time{}
		m.tenure.waited = 0 // a majority is reachable, so allow it the full time to write the value
	}
}

// PrepareRestart makes the gateway ask for leases that outlast a restart of its daemon.
func (m *Machine) PrepareRestart() {
	m.leaseLength = restartLeases * m.c.Timeout
	m.requestedAt = time.Time{}
}

// IsReadyForRestart reports whether the extended lease of PrepareRestart has been applied to the data plane and to the
// address's lifetime. It is also true if this gateway needs no lease.
func (m *Machine) IsReadyForRestart(now time.Time) bool {
	if m.candidate == nil || !m.isServing {
		return true
	}
	isLong := m.tenure.until.Sub(now) > m.leaseLength/2
	return isLong && m.inProgress == nil
}

// Obstacle tells the operator what this gateway's lease waits for, see lease.Candidate.Obstacle.
func (m *Machine) Obstacle(now time.Time) string {
	if !m.wantsLease() {
		return ""
	}
	obstacle := m.candidate.Obstacle()
	if m.pause(now) > 0 {
		return "stateful services pause: " + cmp.Or(obstacle, "the voters or their disks are late")
	}
	if w := m.tenure.write; w.isPending() && now.Sub(w.beganAt) > m.c.Timeout {
		return "a decision about servers waits for the disks of " + strings.Join(m.candidate.LateVoters(), ", ")
	}
	return obstacle
}

// pause returns the time since the data plane's lease has lapsed, or 0.
func (m *Machine) pause(now time.Time) time.Duration {
	if m.tenure.until.IsZero() {
		return 0
	}
	return max(0, now.Sub(m.tenure.until))
}

func (m *Machine) holdsLease(now time.Time) bool { return m.candidate.Holds(now.UnixNano()) }

func (m *Machine) wantsLease() bool {
	if m.candidate == nil || m.awaitsHandover() {
		return false
	}
	return m.isActive() || m.State().IsCandidate
}

// followLease tells the election when the lease is won or lost.
func (m *Machine) followLease(now time.Time) {
	if m.candidate == nil {
		return
	}
	if m.State().IsCandidate && m.holdsLease(now) {
		m.Win(now)
	}
	if !m.isActive() {
		return
	}
	if m.holdsLease(now) {
		m.tenure.waited = 0
		m.continueWrite()
	} else {
		m.tenure.waited += min(now.Sub(m.steppedAt), m.c.Heartbeat)
	}
	m.tenure.whyEnded = m.whyStepDown()
	if m.tenure.whyEnded != "" {
		m.StepDown(now, m.tenure.whyEnded == superseded)
	}
}

// whyStepDown returns why an active gateway must become standby, or "". A short lapse of the lease is no reason, because
// standing by would reset the TLS, SSH and FTP clients.
func (m *Machine) whyStepDown() Reason {
	// Another gateway has held the lease meanwhile, so this gateway's decisions and sequence numbers may be outdated.
	if m.hasBegunToServe() && m.candidate.IsSuperseded() {
		return superseded
	}
	if m.tenure.waited >= pauseLeases*m.c.Timeout {
		return noMajority
	}
	return ""
}

// continueWrite hands the pending decisions to the candidate, and completes the write when a majority has them. It repeats
// this at every step, because a lapse may have started a new ballot since Store was called.
func (m *Machine) continueWrite() {
	w := m.tenure.write
	if !w.isPending() {
		return
	}
	version := m.candidate.Write(w.decisions)
	if m.candidate.Written() >= version {
		w.end(Stored)
	}
}

func (m *Machine) lead(now time.Time) Effect {
	if m.candidate == nil || m.tenure.leads || !m.mayServe(now) {
		return nil
	}
	m.tenure.leads = true
	return Lead{Ballot: m.candidate.Ballot(), Voters: m.candidate.Voters(), Decisions: m.candidate.Value(), InSync: m.WasSynced()}
}

func (m *Machine) applyLease(now time.Time) Effect {
	if !m.tenure.leads || !m.holdsLease(now) {
		return nil
	}
	next := SetLease{Until: time.Unix(0, m.candidate.Until()), Pause: m.pause(now)}
	if !next.Until.After(m.tenure.until) {
		return nil
	}
	if m.candidate.IsWritten() {
		next.Voters = m.candidate.Voters()
	}
	m.tenure.until = next.Until
	return next
}

func (m *Machine) requestLease(now time.Time) Effect {
	if !m.wantsLease() {
		return nil
	}
	interval := m.c.Heartbeat
	if !m.holdsLease(now) {
		interval /= retriesPerHeartbeat
	}
	if now.Sub(m.requestedAt) < interval {
		return nil
	}
	m.requestedAt = now
	return RequestLease{m.candidate.NextRequest(now.UnixNano(), m.leaseLength)}
}

func (m *Machine) relinquishLease(time.Time) Effect {
	if m.candidate == nil || m.wantsLease() || m.candidate.Phase() == lease.Requesting {
		return nil
	}
	return RequestLease{m.candidate.Relinquish()}
}
