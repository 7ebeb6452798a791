package join

import (
	"time"

	"sttcp/proxy/conn"
	"sttcp/proxy/protocol/session"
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

// maxCasualties is the number of servers that may fail on the same request while the client receives nothing. The limit keeps
// a request that crashes its server from being retried on every server (R4).
const maxCasualties = 2

// casualties counts the servers that have failed while they had the open requests, apart from the current primary.
type casualties struct {
	count int
	at    uint32 // end of the delivered responses at the last failure
}

// since returns how many servers have failed since the delivered responses reached end. Any progress resets the count.
func (k casualties) since(end uint32) int {
	if k.at != end {
		return 0
	}
	return k.count
}

func (k *casualties) add(end uint32) { *k = casualties{count: k.since(end) + 1, at: end} }

// isPoisonous reports whether so many servers have failed on the open requests that they must not be retried. end is the end
// of the delivered responses. primaryFails adds the current server to the count.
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

// offsetOf converts a recent 32-bit sequence number to a 64-bit offset in the response stream. The session must have a
// Flight.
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

// noteAcked forgets the requests whose responses the client has acknowledged. It does nothing during a resume, which still
// needs every request that it has repeated.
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

// noteDigests records the value of the running digest at the start of each response, from which a resume would start
// comparing. Usually the request's tap has that value. With pipelining, a response can start in the middle of a tap, and the
// daemon adds the tap's earlier bytes to the digest itself.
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

// dropDigests invalidates the recorded digests, because the data plane has restarted its running digest.
func (c *tracked) dropDigests() {
	if f := c.session.Flight(); f != nil {
		for i := range f.Open {
			f.Open[i].HasDigest = false
		}
	}
}

// hasGap reports whether the digest ends before the forwarded bytes, because a segment of the server never reached the
// gateway. The client may have the bytes after that gap, and they cannot be compared with another server's.
func hasGap(st *conn.Progress) bool { return st.Digest.At != st.Ends[session.Responses] }

// resumeObstacle returns why no other server may repeat the open requests, or "" if a server may. The connection must have
// open requests. end is the sequence number after the forwarded responses.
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

// foreseenObstacle returns what would prevent a resume if the server failed now, or "".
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

// isCutOff reports whether the server's close has truncated a response that another server may complete. After a RST, even a
// fully sent response counts, because the server no longer retransmits lost segments.
func (c *tracked) isCutOff(st *conn.Progress) bool {
	isIncomplete := c.session.Position() != session.AtBoundary && !c.session.EndsWithClose()
	mayBeComplete := c.isBehind(st) && c.resume() == nil
	return c.mayResume(st) && !mayBeComplete && (isIncomplete || st.PrimaryLeg().WasReset())
}

// isUnsettled reports whether it is too early to decide that a connection cannot move: a tap, an acknowledgement or a
// retransmission that is still in flight may remove the obstacle.
func (c *tracked) isUnsettled(st *conn.Progress) bool {
	if c.isBehind(st) {
		return true
	}
	if !c.hasOpenRequests() {
		return false
	}
	open := c.session.Flight().Open
	awaitsAck := len(open) > 1 && open[0].IsAnswered // after that ACK, all open requests may be safe to repeat
	awaitsRepair := hasGap(st) && c.session.ResumeObstacle() == ""
	return c.session.Position() != session.AtBoundary && (awaitsAck || awaitsRepair)
}

// awaitRepair schedules another check if a retransmission or an acknowledgement may still make a resume possible. Such
// packets cause no tap, so nothing else would wake the connection.
func (j *Joiner) awaitRepair(now time.Time, c *tracked, st *conn.Progress) {
	if c.isUnsettled(st) {
		j.wakeAt(c, now.Add(recheckLater))
	}
}
