package insync

import (
	"time"

	"sttcp/takeover/replica"
)

// Config has the timers of a StandbySyncTracker.
type Config struct {
	Length  time.Duration // duration of a sync promise
	Renewal time.Duration // time between two requests for a sync promise; at most a quarter of Length
	// MaxGap is how long evidence stays valid without another check. While a standby hangs or is cut off, the active gateway may return, or
	// a third gateway may take over, and fail in turn.
	MaxGap time.Duration
}

// DistrustReason tells the operator why a takeover has less than replica.TrustAll.
type DistrustReason string

const (
	neverInSync    DistrustReason = "this gateway was not in sync with the previous gateway"
	lacksRoom      DistrustReason = "this gateway's connection table is too small"
	servedByOther  DistrustReason = "another gateway has served the virtual IP since this gateway was last in sync"
	mayHaveGoneOn  DistrustReason = "the previous gateway may have continued without this gateway"
	notWatched     DistrustReason = "this gateway stalled or was cut off before the takeover"
	outlivedDaemon DistrustReason = "the previous gateway may have forwarded packets after its daemon exited"
)

// stopEvidence is the evidence that the gateway's data plane stopped serving the shard while the sync promise was valid.
type stopEvidence uint8

const (
	noEvidence   stopEvidence = iota
	silence                   // the virtual IP has not replied to a check
	relinquished              // the gateway has reported that it no longer serves the shard
)

// StandbySyncTracker is what a standby knows about the last sync promise for one shard. All times are those of the standby's clock.
type StandbySyncTracker struct {
	c Config

	giver   string         // the gateway that gave the sync promise; "" without a sync promise
	whyNone DistrustReason // why giver is ""
	until   time.Time      // when the sync promise expires

	evidence     stopEvidence
	stoppedAt    time.Time // the time of the evidence
	hasEnded     bool      // the giver's stream closed while the sync promise was valid, so its daemon has exited
	watchedUntil time.Time // evidence and hasEnded are valid until then, see Config.MaxGap
}

// New returns a StandbySyncTracker without a sync promise.
func New(c Config) *StandbySyncTracker { return &StandbySyncTracker{c: c, whyNone: neverInSync} }

// SetMaxGap changes Config.MaxGap, because checks take longer at a distance.
func (t *StandbySyncTracker) SetMaxGap(gap time.Duration) { t.c.MaxGap = gap }

// Reset forgets the sync promise, because this gateway serves the shard itself.
func (t *StandbySyncTracker) Reset() { t.drop(neverInSync) }

func (t *StandbySyncTracker) drop(why DistrustReason) { *t = StandbySyncTracker{c: t.c, whyNone: why} }

// Giver returns the gateway that gave the last sync promise, or "".
func (t *StandbySyncTracker) Giver() string { return t.giver }

// IsInForce reports whether the sync promise has not expired yet.
func (t *StandbySyncTracker) IsInForce(now time.Time) bool { return now.Before(t.until) }

// IsOverdue reports whether the answer to the request for a renewal is late.
func (t *StandbySyncTracker) IsOverdue(now time.Time) bool {
	return now.Sub(t.RenewalDueAt()) > t.c.Length/8
}

// RenewalDueAt returns when the standby requests the renewal of the last sync promise. If none comes, the giver has been unreachable since then.
func (t *StandbySyncTracker) RenewalDueAt() time.Time { return t.until.Add(t.c.Renewal - t.c.Length) }

// Accept records a sync promise of the only gateway that serves the shard. The caller has applied all updates that preceded it. Its length
// is measured from the request, because the answer may have been delayed arbitrarily.
func (t *StandbySyncTracker) Accept(node string, askedAt time.Time, length time.Duration) {
	until := askedAt.Add(min(length, t.c.Length))
	if node == t.giver {
		until = later(until, t.until) // see RecordPause
	}
	*t = StandbySyncTracker{c: t.c, giver: node, until: until}
}

// RecordPause records that a gateway forwards no packets from now until the given time, because it is handing the shard over. This extends
// its sync promise, whose renewals are queued behind the handover's messages.
func (t *StandbySyncTracker) RecordPause(now time.Time, node string, until time.Time) {
	if node == t.giver && t.IsInForce(now) {
		t.until = later(t.until, until)
	}
}

// RecordReport records whether a gateway reports that it serves the shard.
func (t *StandbySyncTracker) RecordReport(now time.Time, node string, isServing bool) {
	switch {
	case t.giver == "":
	case node != t.giver && isServing:
		t.drop(servedByOther)
	case node != t.giver:
	case isServing:
		t.evidence = noEvidence
	case t.IsInForce(now) && t.evidence != relinquished:
		t.setEvidence(relinquished, now)
	}
}

// IsRelinquishedBy reports whether a gateway has given the shard up within its sync promise, and no other gateway has served it since. The
// caller then keeps polling that gateway, and passes the answers to RecordAnswer.
func (t *StandbySyncTracker) IsRelinquishedBy(now time.Time, node string) bool {
	return node == t.giver && t.evidence == relinquished && t.isWatched(now)
}

// RecordAnswer records the answer of a gateway that does not serve the shard. It keeps the evidence valid while a successor waits
// for the lease, even if no server replies to that successor's checks.
func (t *StandbySyncTracker) RecordAnswer(node string, askedAt time.Time) {
	if t.IsRelinquishedBy(askedAt, node) {
		t.keepWatching(askedAt)
	}
}

// RecordNoRoom records that this gateway had no room for a connection of another gateway.
func (t *StandbySyncTracker) RecordNoRoom(node string) {
	if node == t.giver || t.giver == "" {
		t.drop(lacksRoom)
	}
}

// RecordStreamClosed records the end of a gateway's stream of updates.
func (t *StandbySyncTracker) RecordStreamClosed(now time.Time, node string) {
	if node == t.giver && t.IsInForce(now) {
		t.hasEnded = true
		t.keepWatching(now)
	}
}

// RecordStreamOpened records a new stream of updates from a gateway, which shows that a daemon runs there.
func (t *StandbySyncTracker) RecordStreamOpened(node string) {
	if node == t.giver {
		t.hasEnded = false
	}
}

// RecordContact records when the giver's daemon last replied to gossip. If it outlived its sync promise, the silence and the closed stream
// had another cause, such as a firewall that blocks the link's port.
func (t *StandbySyncTracker) RecordContact(at time.Time) {
	if t.giver != "" && !t.IsInForce(at) && t.evidence != relinquished {
		t.drop(mayHaveGoneOn)
	}
}

// MustCheck reports whether the caller must check the virtual IP, and pass the result to RecordSilence or RecordReply.
func (t *StandbySyncTracker) MustCheck(now time.Time) bool {
	if t.IsInForce(now) {
		return t.IsOverdue(now)
	}
	return t.isWatched(now)
}

// RecordSilence records a check to which a server replied, but the virtual IP did not. sentBy is the latest time at which the check's first
// SYN may have left.
func (t *StandbySyncTracker) RecordSilence(sentBy time.Time) {
	switch {
	case t.IsInForce(sentBy) && t.evidence == noEvidence:
		t.setEvidence(silence, sentBy)
	case t.isWatched(sentBy):
		t.keepWatching(sentBy)
	}
}

// RecordReply records that a host replied at the virtual IP to the check that started at began.
func (t *StandbySyncTracker) RecordReply(began time.Time) {
	switch {
	case t.evidence != relinquished:
		t.evidence = noEvidence
	case began.After(t.stoppedAt): // an earlier check may have reached the giver
		t.drop(servedByOther)
	}
	if t.isWatched(began) {
		t.keepWatching(began)
	}
}

// Trust returns how far this gateway may trust its records if it takes over now, and the reason if that is not TrustAll.
func (t *StandbySyncTracker) Trust(now time.Time) (replica.TrustLevel, DistrustReason) {
	switch {
	case t.giver == "":
		return replica.TrustNone, t.whyNone
	case t.IsInForce(now):
		return replica.TrustAll, ""
	case !t.hasSignOfEnd():
		return replica.TrustNone, mayHaveGoneOn
	case !t.isWatched(now):
		return replica.TrustNone, notWatched
	case t.evidence == noEvidence:
		return replica.TrustVerdicts, outlivedDaemon
	}
	return replica.TrustAll, ""
}

func (t *StandbySyncTracker) setEvidence(e stopEvidence, at time.Time) {
	t.evidence = e
	t.stoppedAt = at
	t.keepWatching(at)
}

// hasSignOfEnd reports whether the giver's data plane or its daemon stopped while the sync promise was valid.
func (t *StandbySyncTracker) hasSignOfEnd() bool { return t.evidence != noEvidence || t.hasEnded }

// isWatched reports whether hasSignOfEnd is true and this gateway has checked for changes continuously ever since.
func (t *StandbySyncTracker) isWatched(now time.Time) bool {
	return t.hasSignOfEnd() && now.Before(t.watchedUntil)
}

func (t *StandbySyncTracker) keepWatching(at time.Time) {
	t.watchedUntil = later(t.watchedUntil, at.Add(t.c.MaxGap))
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
