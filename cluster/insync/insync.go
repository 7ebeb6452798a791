// Package insync decides how far a standby may trust its replicated records when it takes over a shard.
//
// A record that says "the gate is closed" is true only if the active gateway has never opened that gate, nor passed masked
// text, without this standby's confirmation. But the active gateway cannot wait for ever for a standby that may be dead. So
// it gives the standby a pledge, which expires: "you have all my records, and until then no gate opens without you". The
// standby keeps renewing the pledge. A takeover usually comes after the last pledge has expired, so the standby also needs
// evidence that the active gateway had stopped before the expiry.
//
// A Watch does no I/O and reads no clock. docs/design/cluster.md describes the whole mechanism.
package insync

import (
	"time"

	"sttcp/takeover/replica"
)

// Config has the timers of a Watch.
type Config struct {
	Length time.Duration // of a pledge
	// MaxGap is how long evidence stays valid without a further check. While a standby hangs or is cut off, the active gateway
	// may return, or a third gateway may take over, and fail in turn.
	MaxGap time.Duration
}

// Reason tells the operator why a takeover has less than replica.TrustAll.
type Reason string

const (
	neverInSync    Reason = "this gateway was not in sync with the former gateway"
	lacksRoom      Reason = "this gateway's connection table is too small"
	servedByOther  Reason = "another gateway has served the virtual IP since this gateway was last in sync"
	mayHaveGoneOn  Reason = "the former gateway may have gone on without this gateway"
	notWatched     Reason = "this gateway has stalled or was cut off before the takeover"
	outlivedDaemon Reason = "the former gateway may have forwarded packets after its daemon had ended"
)

// evidence is what shows that the gateway's data plane has stopped serving the shard while the pledge was in force.
type evidence uint8

const (
	noEvidence   evidence = iota
	silence               // the virtual IP has not replied to a check
	relinquished          // the gateway has reported that it no longer serves the shard
)

// Watch is what a standby knows about the last pledge for one shard. All times are those of the standby's clock.
type Watch struct {
	c Config

	giver   string    // the gateway that has given the pledge; "" without a pledge
	whyNone Reason    // why giver is ""
	until   time.Time // when the pledge expires

	evidence     evidence
	stoppedAt    time.Time // the time of the evidence
	hasEnded     bool      // the giver's stream has closed while the pledge was in force, so its daemon has ended
	watchedUntil time.Time // evidence and hasEnded are valid until then, see Config.MaxGap
}

// New returns a Watch without a pledge.
func New(c Config) *Watch { return &Watch{c: c, whyNone: neverInSync} }

// Reset forgets the pledge, because this gateway serves the shard itself.
func (w *Watch) Reset() { w.drop(neverInSync) }

func (w *Watch) drop(why Reason) { *w = Watch{c: w.c, whyNone: why} }

// Giver returns the gateway that has given the last pledge, or "".
func (w *Watch) Giver() string { return w.giver }

// IsInForce reports whether the pledge has not expired yet.
func (w *Watch) IsInForce(now time.Time) bool { return now.Before(w.until) }

// IsOverdue reports whether the pledge should have been renewed by now. A standby asks four times in Config.Length, so the
// answer to its next request is late when three eighths have passed.
func (w *Watch) IsOverdue(now time.Time) bool { return w.until.Sub(now) < w.c.Length*5/8 }

// Accept records a pledge of the only gateway that serves the shard. The caller has applied all updates that preceded it. The
// length counts from the request, because the answer may have been delayed for any time.
func (w *Watch) Accept(node string, askedAt time.Time, length time.Duration) {
	until := askedAt.Add(min(length, w.c.Length))
	if node == w.giver {
		until = later(until, w.until) // see NotePause
	}
	*w = Watch{c: w.c, giver: node, until: until}
}

// NotePause records that a gateway passes no packets from now until a time, because it hands the shard over. That extends its
// pledge, whose renewals wait behind the handover's messages.
func (w *Watch) NotePause(now time.Time, node string, until time.Time) {
	if node == w.giver && w.IsInForce(now) {
		w.until = later(w.until, until)
	}
}

// NoteReport records whether a gateway says that it serves the shard.
func (w *Watch) NoteReport(now time.Time, node string, isServing bool) {
	switch {
	case w.giver == "":
	case node != w.giver && isServing:
		w.drop(servedByOther)
	case node != w.giver:
	case isServing:
		w.evidence = noEvidence
	case w.IsInForce(now) && w.evidence != relinquished:
		w.setEvidence(relinquished, now)
	}
}

// IsRelinquishedBy reports whether a gateway has given the shard up within its pledge, and no other gateway has served it
// since. The caller then goes on asking that gateway, and passes the answers to NoteAnswer.
func (w *Watch) IsRelinquishedBy(now time.Time, node string) bool {
	return node == w.giver && w.evidence == relinquished && w.isWatched(now)
}

// NoteAnswer records the answer of a gateway that does not serve the shard. It keeps the evidence valid while a successor waits
// for the lease, even if no server replies to that successor's checks.
func (w *Watch) NoteAnswer(node string, askedAt time.Time) {
	if w.IsRelinquishedBy(askedAt, node) {
		w.keepWatching(askedAt)
	}
}

// NoteNoRoom records that this gateway has left out a connection of another gateway.
func (w *Watch) NoteNoRoom(node string) {
	if node == w.giver || w.giver == "" {
		w.drop(lacksRoom)
	}
}

// NoteStreamClosed records the end of a gateway's stream of updates.
func (w *Watch) NoteStreamClosed(now time.Time, node string) {
	if node == w.giver && w.IsInForce(now) {
		w.hasEnded = true
		w.keepWatching(now)
	}
}

// NoteStreamOpened records a new stream of updates from a gateway, which shows that a daemon runs there.
func (w *Watch) NoteStreamOpened(node string) {
	if node == w.giver {
		w.hasEnded = false
	}
}

// NoteHeard records when the giver's daemon has last replied to gossip. If it has outlived its pledge, the silence and the
// closed stream had another cause, such as a firewall that blocks the link's port.
func (w *Watch) NoteHeard(at time.Time) {
	if w.giver != "" && !w.IsInForce(at) && w.evidence != relinquished {
		w.drop(mayHaveGoneOn)
	}
}

// MustCheck reports whether the caller must check the virtual IP, and pass the result to NoteSilence or NoteReply.
func (w *Watch) MustCheck(now time.Time) bool {
	if w.IsInForce(now) {
		return w.IsOverdue(now)
	}
	return w.isWatched(now)
}

// NoteSilence records a check to which a server has replied, but the virtual IP has not. sentBy is the latest time at which
// the check's first SYN may have left.
func (w *Watch) NoteSilence(sentBy time.Time) {
	switch {
	case w.IsInForce(sentBy) && w.evidence == noEvidence:
		w.setEvidence(silence, sentBy)
	case w.isWatched(sentBy):
		w.keepWatching(sentBy)
	}
}

// NoteReply records that a host has replied at the virtual IP, to a check that began at a time.
func (w *Watch) NoteReply(began time.Time) {
	switch {
	case w.evidence != relinquished:
		w.evidence = noEvidence
	case began.After(w.stoppedAt): // an earlier check may have reached the giver
		w.drop(servedByOther)
	}
	if w.isWatched(began) {
		w.keepWatching(began)
	}
}

// Trust returns how far this gateway may trust its records if it takes over now, and the reason if that is not TrustAll.
func (w *Watch) Trust(now time.Time) (replica.Trust, Reason) {
	switch {
	case w.giver == "":
		return replica.TrustNone, w.whyNone
	case w.IsInForce(now):
		return replica.TrustAll, ""
	case !w.hasSignOfEnd():
		return replica.TrustNone, mayHaveGoneOn
	case !w.isWatched(now):
		return replica.TrustNone, notWatched
	case w.evidence == noEvidence:
		return replica.TrustVerdicts, outlivedDaemon
	}
	return replica.TrustAll, ""
}

func (w *Watch) setEvidence(e evidence, at time.Time) {
	w.evidence = e
	w.stoppedAt = at
	w.keepWatching(at)
}

// hasSignOfEnd reports whether the giver's data plane or its daemon has stopped while the pledge was in force.
func (w *Watch) hasSignOfEnd() bool { return w.evidence != noEvidence || w.hasEnded }

// isWatched reports whether there is such a sign, and this gateway has looked out for a change ever since.
func (w *Watch) isWatched(now time.Time) bool { return w.hasSignOfEnd() && now.Before(w.watchedUntil) }

func (w *Watch) keepWatching(at time.Time) {
	w.watchedUntil = later(w.watchedUntil, at.Add(w.c.MaxGap))
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
