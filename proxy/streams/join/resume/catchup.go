package resume

import (
	"regexp"
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/streams/compare"
	"sttcp/proxy/streams/join/follow"
	"sttcp/proxy/types/conn"
)

// This file resumes an HTTP response on another server. The joining server is sent the open requests again, and must reproduce
// what the client already has. The daemon compares the headers, ignoring masked text, and digests the bodies.
//
// The previous server may still be sending, so the new server catches up in rounds. Each round takes the data plane's current
// digest of the delivered bytes as its goal, reads the new server's response up to there, and compares the two digests:
//
//	          head                        goal   the previous server continues
//	client  |------|------------------------|- - - - ->
//	server  |--------|-----------|
//	                           digest

const (
	// shortRound determines when the new server has nearly caught up. After a shorter round the previous server is paused, so that
	// the next round is the last.
	shortRound = 100 * time.Millisecond
	// A server that regenerates a response without Content-Length has feedTimeout to catch up, and one more second for every
	// feedRate bytes that it sends. Without this limit, the client of a live feed would hang for as long as it had been listening
	// (H6). The server may continue if, at its pace so far, it will have caught up within feedLimit.
	feedTimeout, feedLimit, feedRate = 3 * time.Second, 5 * time.Second, 8 << 20
	// maxLag is how many bytes a new backup may still be behind when it is switched on. The data plane accepts up to FAR / 2.
	maxLag = 256 << 20
	// allRoom is the receive window that all resuming servers share. It is small enough to leave most of the ring buffer to
	// other connections. Each server gets at least minRoom.
	allRoom, minRoom = 4 << 20, 32 << 10
)

// CatchUp is the state of a join after the open requests were resent to the new server.
type CatchUp struct {
	conn     *follow.Conn
	requests *OpenRequests
	replaces bool // the new leg replaces the connection's only leg

	repeated   int    // number of repeated requests
	requestEnd uint32 // sequence number after the last repeated request

	offset int64       // how far the server has reproduced the client's response stream
	digest conn.Digest // digest up to offset, of the client's headers and the new server's bodies

	goal       conn.Digest // the data plane's digest at the start of this round
	goalOffset int64
	roundBegan time.Time
	isLevel    bool

	retransmitBuffer *compare.RetransmitBuffer
	difference       string
}

// BeginCatchUp records that the open requests were resent to a joining server, and starts the first round.
func (o *OpenRequests) BeginCatchUp(now time.Time, st *conn.StreamState, replaces bool) {
	open := o.conn.Session.Flight().Open
	o.catchUp = &CatchUp{
		conn: o.conn, requests: o, replaces: replaces,
		repeated: len(open), requestEnd: st.Ends[session.Requests],
		offset: open[0].Start, digest: conn.Digest{At: o.seqOf(open[0].Start), Sum: open[0].Digest},
		retransmitBuffer: compare.NewRetransmitBuffer(st.ClientAcked),
	}
	o.shared.catchUps++
	o.catchUp.beginRound(now, st)
}

// EndCatchUp drops the running resume, if any, because its join has ended.
func (o *OpenRequests) EndCatchUp() {
	if o.catchUp != nil {
		o.shared.catchUps--
		o.catchUp = nil
	}
}

// RecordOvertaken lengthens the grace periods after a wasted resume (see CatchUp.IsOvertaken).
func (o *OpenRequests) RecordOvertaken() { o.overtaken++ }

// RecordUnrepeatable records that another server could not reproduce the response, so that no other server is tried.
func (o *OpenRequests) RecordUnrepeatable() { o.conn.Session.Flight().Open[0].Differs = true }

func (u *CatchUp) beginRound(now time.Time, st *conn.StreamState) {
	u.goal = st.Digest
	if u.requests.offsetOf(st.Digest.At) < u.offset { // the digest waits at a gap in an earlier response
		u.goal = u.digest
	}
	u.goalOffset = u.requests.offsetOf(u.goal.At)
	u.roundBegan = now
}

// Goal returns where both streams end when this round is complete, and the digest of the responses up to there.
func (u *CatchUp) Goal() (ends [2]uint32, digest uint64) {
	return [2]uint32{u.requestEnd, u.goal.At}, u.goal.Sum
}

// HasReachedGoal reports whether the server has reproduced all bytes of this round.
func (u *CatchUp) HasReachedGoal() bool { return u.offset >= u.goalOffset }

// IsLevel reports whether the server has reproduced everything that the client may have received.
func (u *CatchUp) IsLevel() bool { return u.isLevel }

// Difference returns what the server sent differently, as in join.Result.Difference, or "" if nothing is known to differ.
func (u *CatchUp) Difference() string { return u.difference }

// Size returns the number of bytes kept for retransmission to the client.
func (u *CatchUp) Size() int { return u.retransmitBuffer.Len() }

// Compare digests the server's next bytes up to the goal, and returns the bytes that it has not consumed. It stops at a head
// that differs.
func (u *CatchUp) Compare(st *conn.StreamState, server []byte, masks []*regexp.Regexp) (rest []byte) {
	u.retransmitBuffer.Acked(st.ClientAcked)
	key, f := u.conn.Plane.Key(), u.conn.Session.Flight()
	framedTo := f.Answered + int64(u.conn.Session.Opaque(session.Responses))
	acked := u.requests.offsetOf(st.ClientAcked)
	rest = server
	for limit := min(u.goalOffset, framedTo); u.offset < limit && len(rest) > 0; {
		part, n, isEqual := u.nextPart(f, limit, rest, masks)
		if !isEqual {
			break
		}
		u.offset += int64(len(part))
		if u.replaces && u.offset > acked {
			u.retransmitBuffer.Add(u.digest.At, part)
		}
		u.digest.Add(key, part)
		rest = rest[n:]
	}
	if u.HasReachedGoal() && u.digest != u.goal {
		u.difference = "body"
	}
	return rest
}

// nextPart consumes the first n bytes of server, and returns the corresponding bytes of the client's stream, up to the offset
// limit. In a body, these are the server's own bytes. For headers, which may differ slightly, they are the version that the
// client has received.
func (u *CatchUp) nextPart(f *session.InFlightRequests, limit int64, server []byte, masks []*regexp.Regexp) (part []byte, n int, isEqual bool) {
	for i := range f.Open {
		x := &f.Open[i]
		if x.IsAnswered && x.End <= u.offset {
			continue
		}
		if done := u.offset - x.Start; done < int64(len(x.Head)) {
			part = x.Head[done:min(int64(len(x.Head)), limit-x.Start)]
			n, isEqual, u.difference = matchHead(part, server, masks)
			return part, n, isEqual
		}
		if x.IsAnswered {
			limit = min(limit, x.End)
		}
		break
	}
	n = int(min(int64(len(server)), limit-u.offset))
	return server[:n], n, true
}

// IsOvertaken reports whether the connection has moved on, so that the resume must be cancelled: the previous server finished
// the response first, or received a new request, which must not reach two servers (R2).
func (u *CatchUp) IsOvertaken(st *conn.StreamState) bool {
	if !u.requests.MayResume(st) || st.Ends[session.Requests] != u.requestEnd {
		return true
	}
	hasAllResponses := u.conn.Session.Position() == session.AtBoundary && st.ClientAcked == u.conn.Ends()[session.Responses]
	return hasAllResponses && !u.HasReachedGoal()
}

// SeemsLiveFeed reports whether the joining server is reproducing a response without Content-Length too slowly (H6).
func (u *CatchUp) SeemsLiveFeed(now time.Time) bool {
	first := &u.conn.Session.Flight().Open[0]
	if u.HasReachedGoal() || !u.replaces || first.IsAnswered {
		return false
	}
	return lacksLength(first.Head) && isTooSlow(now.Sub(u.roundBegan), u.offset-first.Start, u.goalOffset-first.Start)
}

// isTooSlow reports whether a server that needed the time took to reproduce `repeated` of `all` bytes is unlikely to catch up soon.
func isTooSlow(took time.Duration, repeated, all int64) bool {
	earned := time.Duration(repeated/feedRate) * time.Second
	isOnSchedule := float64(repeated)/float64(all) > took.Seconds()/(feedLimit+earned).Seconds()
	return took >= feedTimeout+earned && !isOnSchedule
}

// lag returns how many bytes the data plane's digest has advanced beyond the goal.
func (u *CatchUp) lag(st *conn.StreamState) int64 {
	return max(0, u.requests.offsetOf(st.Digest.At)-u.goalOffset)
}

// IsStuckAtGap reports whether the goal cannot advance, because a segment from the failed server never reached the gateway.
func (u *CatchUp) IsStuckAtGap(st *conn.StreamState) bool {
	return u.conn.HasFailed && HasGap(st) && u.lag(st) == 0
}

// IsRepairAbandoned reports whether the client has ignored the retransmissions of Repair for too long.
func (u *CatchUp) IsRepairAbandoned(now time.Time) bool { return u.retransmitBuffer.IsAbandoned(now) }

// Room returns the receive window for the joining server: what it needs to reach the goal, limited to its share of allRoom.
// unmatched is the number of its bytes that Compare left unconsumed.
func (u *CatchUp) Room(unmatched int) uint32 {
	needed := max(u.goalOffset-u.offset, int64(unmatched)+1) // the new server's headers may be longer
	return uint32(min(needed, int64(max(allRoom/u.requests.shared.catchUps, minRoom))))
}

// EndRound runs when the new server has matched all bytes up to the goal. It starts another round, unless the server has
// caught up. A server that replaces the only leg must match everything that the client has (R3). A new backup may be up to
// maxLag behind. attempt is the number of the join.
func (u *CatchUp) EndRound(now time.Time, st *conn.StreamState, attempt uint8) (hasCaughtUp bool) {
	lag := u.lag(st)
	u.isLevel = lag == 0 && !HasGap(st)
	// The digest advances only while there are no gaps, which may never be the case for a server that keeps sending.
	isLastRound := lag == 0 || now.Sub(u.roundBegan) < shortRound
	if u.replaces && !u.isLevel && isLastRound {
		u.conn.Send(conn.ParkForResume(attempt))
	}
	if isBehind := u.replaces && lag > 0 || lag > maxLag; !isBehind {
		return true
	}
	u.beginRound(now, st)
	return false
}

// Repair retransmits bytes that the client lost, from the new server's verified copy, in case the previous server no longer does.
func (u *CatchUp) Repair(now time.Time, st *conn.StreamState) (hasSent bool) {
	releases, again := u.retransmitBuffer.Repair(now, u.goal.At, st.Primary)
	for _, release := range releases {
		_ = u.conn.Plane.Release(u.conn.ID, release) // a failed send is repaired by retransmission
	}
	u.conn.WakeAt(again)
	return len(releases) > 0
}
