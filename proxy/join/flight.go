package join

import (
	"time"

	"sttcp/proxy/conn"
	"sttcp/proxy/protocol/session"
)

// This file decides whether another server may repeat a connection's open requests. docs/design/resume.md has the rules.

// Obstacles of a resume that only this package knows. They pass with the response.
const (
	undigested      session.Obstacle = "the gateway has missed some bytes of its response"
	responseDiffers session.Obstacle = "another server has not repeated its response"
	poisonous       session.Obstacle = "two servers have failed at its request"
	lastChance      session.Obstacle = "another server has failed at its request already"
	withoutLength   session.Obstacle = "its response has no length, so the failure of a worker process would look like its end"
)

// maxCasualties is the number of servers that may fail at a request while its client gets no byte (R4).
const maxCasualties = 2

// casualties counts the servers that have failed while they had the open requests, apart from the current primary.
type casualties struct {
	count int
	at    uint32 // end of the responses at that time
}

// since returns the number of casualties since the client has got the byte before a number.
func (k casualties) since(end uint32) int {
	if k.at != end {
		return 0
	}
	return k.count
}

func (k *casualties) add(end uint32) { *k = casualties{count: k.since(end) + 1, at: end} }

// isPoisonous reports whether too many servers have failed at the open requests, while the client has the responses up to end.
func (k casualties) isPoisonous(end uint32, primaryFails bool) bool {
	failures := k.since(end)
	if primaryFails {
		failures++
	}
	return failures >= maxCasualties
}

// noteCasualty records that the joining server has failed. It counts if this server has got the open requests.
func (c *tracked) noteCasualty(st *conn.Progress) {
	if c.resume() != nil {
		c.casualties.add(st.Ends[session.Responses])
	}
}

// offsetOf returns the offset in the stream of responses for a number near its end. The session must have a Flight.
func (c *tracked) offsetOf(seq uint32) int64 {
	return c.session.Flight().Answered + int64(int32(seq-c.streams[session.Responses].next))
}

// seqOf is the reverse of offsetOf, for any offset.
func (c *tracked) seqOf(offset int64) uint32 {
	return c.streams[session.Responses].next + uint32(offset-c.session.Flight().Answered)
}

func (c *tracked) hasOpenRequests() bool {
	f := c.session.Flight()
	return f != nil && len(f.Open) > 0
}

// noteAcked closes the exchanges whose responses the client has. A resume needs all that it has begun with.
func (c *tracked) noteAcked(acked uint32) {
	if c.hasOpenRequests() && c.resume() == nil {
		c.session.Flight().Acked(c.offsetOf(acked))
	}
}

// noteState updates the open exchanges from the data plane's state, which is newer than the last tap.
func (c *tracked) noteState(st *conn.Progress) {
	if !st.IsUnsure {
		c.noteAcked(st.ClientAcked)
		c.noteDigests(nil, &conn.Tap{Digest: st.Digest})
	}
}

// noteDigests records the digest at the start of each response. Usually that is the digest in the tap of its request. In a
// pipeline, a response can begin within a tap, and the daemon digests the bytes before it.
func (c *tracked) noteDigests(plane Plane, t *conn.Tap) {
	if !c.hasOpenRequests() {
		return
	}
	digest, open := t.Digest, c.session.Flight().Open
	isLaterPart := t.Kind == conn.TapResponse && c.running.At == t.Seq && conn.Before(digest.At, t.Seq) // of a large packet
	if isLaterPart {
		digest = c.running
	}
	reaches := func(seq uint32) bool {
		from, to := digest.At-t.Seq, seq-t.Seq
		if t.Kind == conn.TapResponse && from < to && to <= uint32(len(t.Data)) {
			digest.Add(plane.Key(), t.Data[from:to])
		}
		return digest.At == seq
	}
	for i := range open {
		if x := &open[i]; x.HasStart && !x.HasDigest && reaches(c.seqOf(x.Start)) {
			x.Digest = digest.Sum
			x.HasDigest = true
		}
	}
	if !open[len(open)-1].HasStart && reaches(t.End()) {
		c.running = digest
	}
}

// dropDigests records that the data plane has begun its digest anew.
func (c *tracked) dropDigests() {
	if f := c.session.Flight(); f != nil {
		for i := range f.Open {
			f.Open[i].HasDigest = false
		}
	}
}

// hasGap reports whether the client may have bytes behind some that have not passed the data plane. Nothing can prove these.
func hasGap(st *conn.Progress) bool { return st.Digest.At != st.Ends[session.Responses] }

// resumeObstacle returns why no other server may repeat the open requests, or "". There must be some. end is that of the
// responses that the data plane has forwarded.
func (c *tracked) resumeObstacle(end uint32, hasGap bool) session.Obstacle {
	if obstacle := c.session.ResumeObstacle(); obstacle != "" || c.resume() != nil {
		return obstacle
	}
	switch first := &c.session.Flight().Open[0]; {
	case first.Differs:
		return responseDiffers
	case !first.HasDigest, c.hasFailed && hasGap:
		return undigested
	case c.casualties.isPoisonous(end, c.hasFailed):
		return poisonous
	}
	return ""
}

// mayResume reports whether the connection has open requests that another server may repeat.
func (c *tracked) mayResume(st *conn.Progress) bool {
	return c.hasOpenRequests() && c.resumeObstacle(st.Ends[session.Responses], hasGap(st)) == ""
}

// foreseenObstacle is resumeObstacle for a failure that has not happened yet.
func (c *tracked) foreseenObstacle(end uint32, hasGap bool) session.Obstacle {
	switch obstacle := c.resumeObstacle(end, hasGap); {
	case obstacle != "" || c.resume() != nil:
		return obstacle
	case c.casualties.isPoisonous(end, true):
		return lastChance
	case c.session.EndsWithClose():
		return withoutLength
	}
	return ""
}

// isCutOff reports whether a server that has closed the connection owes the client bytes that another one may send.
// After a RST, its kernel retransmits nothing.
func (c *tracked) isCutOff(st *conn.Progress) bool {
	isIncomplete := c.session.Position() != session.AtBoundary && !c.session.EndsWithClose()
	mayBeComplete := c.isBehind(st) && c.resume() == nil
	return c.mayResume(st) && !mayBeComplete && (isIncomplete || st.PrimaryLeg().WasReset())
}

// isUnsettled reports whether packets or taps that are under way may still let a connection move whose server has closed it.
func (c *tracked) isUnsettled(st *conn.Progress) bool {
	if c.isBehind(st) {
		return true
	}
	if !c.hasOpenRequests() {
		return false
	}
	open := c.session.Flight().Open
	awaitsAck := len(open) > 1 && open[0].IsAnswered // which may leave only safe requests
	awaitsRepair := hasGap(st) && c.session.ResumeObstacle() == ""
	return c.session.Position() != session.AtBoundary && (awaitsAck || awaitsRepair)
}

// awaitRepair looks at a connection again whose resume may only wait for a retransmission or an acknowledgement. These
// cause no tap.
func (j *Joiner) awaitRepair(now time.Time, c *tracked, st *conn.Progress) {
	if c.isUnsettled(st) {
		j.wakeAt(c, now.Add(recheckLater))
	}
}
