package resume

import (
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/streams/join/follow"
	"sttcp/proxy/types/conn"
)

// This file decides whether another server may repeat a connection's open requests. docs/design/resume.md has the rules.

// Reasons why a response cannot be resumed, in addition to those of package session. Each lasts only until the response ends.
const (
	undigested      session.Obstacle = "the gateway has missed some bytes of its response"
	responseDiffers session.Obstacle = "another server has not repeated its response"
	poisonous       session.Obstacle = "two servers have failed at its request"
	lastChance      session.Obstacle = "another server has failed at its request already"
	withoutLength   session.Obstacle = "its response has no length, so the failure of a worker process would look like its end"
)

// How long to wait for an exchange to finish by itself before another server repeats the open requests (R6).
const (
	ackGrace    = 300 * time.Millisecond // for the client's acknowledgement of a complete response
	drainGrace  = 250 * time.Millisecond // for the rest of a response, if the server works
	backupGrace = time.Second            // for the rest of a response, if the new leg is only a backup
	// maxDoublings limits the backoff of drainGrace and backupGrace. They double each time that a resume was wasted, because
	// the exchange finished first.
	maxDoublings = 4
)

// longDownload is LONG_DOWNLOAD in proxy/dataplane/bpf/core/limits.h.
const longDownload = 1 << 20

// Requests adds to a connection's session.Flight what a resume depends on: digests, failures and grace periods. It serves
// one leg as well as two. A session without a Flight never has open requests.
type Requests struct {
	Casualties Casualties

	conn      *follow.Conn
	shared    *Shared
	running   conn.Digest // with pipelining: the digest after the last tap
	milestone milestone
	overtaken int      // resumes in a row that the client's next request has interrupted
	catchUp   *CatchUp // nil unless the requests were repeated to a joining server
}

// NewRequests returns the Requests of a new connection.
func NewRequests(c *follow.Conn, shared *Shared) *Requests { return &Requests{conn: c, shared: shared} }

// CatchUp returns the running resume, or nil.
func (q *Requests) CatchUp() *CatchUp { return q.catchUp }

// IsResuming reports whether a joining server has got the open requests.
func (q *Requests) IsResuming() bool { return q.catchUp != nil }

// offsetOf converts a recent 32-bit sequence number to a 64-bit offset in the response stream. The session must have a
// Flight.
func (q *Requests) offsetOf(seq uint32) int64 {
	return q.conn.Session.Flight().Answered + int64(int32(seq-q.conn.Streams[session.Responses].Next))
}

// seqOf is the reverse of offsetOf, for any offset.
func (q *Requests) seqOf(offset int64) uint32 {
	return q.conn.Streams[session.Responses].Next + uint32(offset-q.conn.Session.Flight().Answered)
}

// HasOpen reports whether there is a request whose response the client has not acknowledged completely.
func (q *Requests) HasOpen() bool {
	f := q.conn.Session.Flight()
	return f != nil && len(f.Open) > 0
}

// HasBegunResponse reports whether the client was sent a part of the response to its first open request.
func (q *Requests) HasBegunResponse() bool {
	return q.HasOpen() && len(q.conn.Session.Flight().Open[0].Head) > 0
}

// NoteAcked forgets the requests whose responses the client has acknowledged. It does nothing during a resume, which still
// needs every request that it has repeated.
func (q *Requests) NoteAcked(acked uint32) {
	if q.HasOpen() && !q.IsResuming() {
		q.conn.Session.Flight().Acked(q.offsetOf(acked))
	}
}

// NoteState updates the open exchanges from the data plane's state, which is newer than the last tap.
func (q *Requests) NoteState(st *conn.Progress) {
	if !st.IsUnsure {
		q.NoteAcked(st.ClientAcked)
		q.NoteDigests(&conn.Tap{Digest: st.Digest, IsDigestVoid: st.IsDigestVoid})
	}
}

// NoteDigests records the value of the running digest at the start of each response, from which a resume would start
// comparing. Usually the request's tap has that value. With pipelining, a response can start in the middle of a tap, and the
// daemon adds the tap's earlier bytes to the digest itself.
func (q *Requests) NoteDigests(t *conn.Tap) {
	if !q.HasOpen() {
		return
	}
	if t.IsDigestVoid {
		q.DropDigests()
		return
	}
	digest, open := t.Digest, q.conn.Session.Flight().Open
	isLaterPart := t.Kind == conn.TapResponse && q.running.At == t.Seq && conn.Before(digest.At, t.Seq) // of a large packet
	if isLaterPart {
		digest = q.running
	}
	reaches := func(seq uint32) bool {
		from, to := digest.At-t.Seq, seq-t.Seq
		if t.Kind == conn.TapResponse && from < to && to <= uint32(len(t.Data)) {
			digest.Add(q.conn.Plane.Key(), t.Data[from:to])
		}
		return digest.At == seq
	}
	for i := range open {
		if x := &open[i]; x.HasStart && !x.HasDigest && reaches(q.seqOf(x.Start)) {
			x.Digest = digest.Sum
			x.HasDigest = true
		}
	}
	if !open[len(open)-1].HasStart && reaches(t.End()) {
		q.running = digest
	}
}

// DropDigests invalidates the recorded digests, because the data plane has restarted or voided its running digest.
func (q *Requests) DropDigests() {
	if f := q.conn.Session.Flight(); f != nil {
		for i := range f.Open {
			f.Open[i].HasDigest = false
		}
	}
}

// HasGap reports whether the digest ends before the forwarded bytes, usually because a segment of the server is late or
// lost. The client may have the bytes after that gap, and they cannot be compared with another server's.
func HasGap(st *conn.Progress) bool { return st.Digest.At != st.Ends[session.Responses] }

// resumeObstacle returns why no other server may repeat the open requests, or "" if a server may. The connection must have
// open requests. end is the sequence number after the forwarded responses.
func (q *Requests) resumeObstacle(end uint32, hasGap bool) session.Obstacle {
	if obstacle := q.conn.Session.ResumeObstacle(); obstacle != "" || q.IsResuming() {
		return obstacle
	}
	switch first := &q.conn.Session.Flight().Open[0]; {
	case first.Differs:
		return responseDiffers
	case !first.HasDigest, q.conn.HasFailed && hasGap:
		return undigested
	case q.Casualties.isPoisonous(end, q.conn.HasFailed):
		return poisonous
	}
	return ""
}

// MayResume reports whether the connection has open requests that another server may repeat.
func (q *Requests) MayResume(st *conn.Progress) bool {
	return q.HasOpen() && q.resumeObstacle(st.Ends[session.Responses], HasGap(st)) == ""
}

// ForeseenObstacle returns what would prevent a resume if the server failed now, or "".
func (q *Requests) ForeseenObstacle(end uint32, hasGap bool) session.Obstacle {
	switch obstacle := q.resumeObstacle(end, hasGap); {
	case obstacle != "" || q.IsResuming():
		return obstacle
	case q.Casualties.isPoisonous(end, true):
		return lastChance
	case q.conn.Session.EndsWithClose():
		return withoutLength
	}
	return ""
}

// isCutOff reports whether the server's close has truncated a response that another server may complete. After a RST, even a
// fully sent response counts, because the server no longer retransmits lost segments.
func (q *Requests) isCutOff(st *conn.Progress) bool {
	isIncomplete := q.conn.Session.Position() != session.AtBoundary && !q.conn.Session.EndsWithClose()
	mayBeComplete := q.conn.IsBehind(st) && !q.IsResuming()
	return q.MayResume(st) && !mayBeComplete && (isIncomplete || st.PrimaryLeg().WasReset())
}

// EndsLongDownload reports whether the server's FIN ends a long response without Content-Length. Such a FIN may be the normal
// end or a crash. Only for a long download is it delayed by a check of the server's port; otherwise it passes at once, as on
// a direct connection (H5).
func (q *Requests) EndsLongDownload(st *conn.Progress) bool {
	if !q.conn.Session.EndsWithClose() || !st.PrimaryLeg().Closed || !q.MayResume(st) {
		return false
	}
	return q.offsetOf(st.Ends[session.Responses])-q.conn.Session.Flight().Open[0].Start >= longDownload
}

// IsUnsettled reports whether it is too early to decide that a connection cannot move: a tap, an acknowledgement or a
// retransmission that is still in flight may remove the obstacle.
func (q *Requests) IsUnsettled(st *conn.Progress) bool {
	if q.conn.IsBehind(st) {
		return true
	}
	if !q.HasOpen() {
		return false
	}
	open := q.conn.Session.Flight().Open
	awaitsAck := len(open) > 1 && open[0].IsAnswered // after that ACK, all open requests may be safe to repeat
	awaitsRepair := HasGap(st) && q.conn.Session.ResumeObstacle() == ""
	return q.conn.Session.Position() != session.AtBoundary && (awaitsAck || awaitsRepair)
}

// AwaitRepair schedules another check if a retransmission or an acknowledgement may still make a resume possible. Such
// packets cause no tap, so nothing else would wake the connection.
func (q *Requests) AwaitRepair(now time.Time, st *conn.Progress) {
	if q.IsUnsettled(st) {
		q.conn.WakeAt(now.Add(follow.RecheckLater))
	}
}

// milestone is the state of the open exchanges, and the time at which the daemon first saw it. The grace periods run from then.
type milestone struct {
	requestEnd uint32
	hasBegun   bool
	position   session.Position
	since      time.Time
}

// NoteMilestone restarts the grace periods if the open exchanges have reached another state.
func (q *Requests) NoteMilestone(now time.Time) {
	current := milestone{
		requestEnd: q.conn.Ends()[session.Requests], hasBegun: q.HasBegunResponse(),
		position: q.conn.Session.Position(), since: q.milestone.since,
	}
	if current != q.milestone {
		q.milestone = current
		q.milestone.since = now
	}
}

// IsResumeDue reports whether a connection that needs a leg should have its open requests repeated now, instead of waiting for
// a boundary.
func (q *Requests) IsResumeDue(now time.Time, st *conn.Progress, replaces bool) bool {
	if !q.MayResume(st) {
		q.AwaitRepair(now, st)
		return false
	}
	var grace time.Duration
	switch doublings := min(q.overtaken, maxDoublings); {
	case q.conn.Session.Flight().Open[0].IsAnswered:
		grace = ackGrace
	case q.conn.HasFailed:
	case !q.HasBegunResponse(): // wait for the headers: the data plane could not mask a new backup's, and a drain waits (H4)
		return false
	case replaces:
		grace = drainGrace << doublings
	default:
		grace = backupGrace << doublings
	}
	if due := q.milestone.since.Add(grace); now.Before(due) {
		q.conn.WakeAt(due)
		return false
	}
	return q.conn.Ends()[session.Requests] == st.Ends[session.Requests] // otherwise a tap is on its way
}

// NoteCasualty records that the joining server has failed. It counts if this server has got the open requests.
func (q *Requests) NoteCasualty(st *conn.Progress) {
	if q.IsResuming() {
		q.Casualties.add(st.Ends[session.Responses])
	}
}

// NoteResumed resets the backoff of resumes after a successful join. If a failed server was replaced, that server counts
// towards maxCasualties.
func (q *Requests) NoteResumed() {
	r := q.catchUp
	q.overtaken = 0
	if r != nil && r.replaces && q.conn.HasFailed {
		q.Casualties.add(r.goal.At)
	}
}
