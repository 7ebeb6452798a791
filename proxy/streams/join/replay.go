package join

import (
	"bytes"
	"regexp"
	"slices"
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/streams/compare"
	"sttcp/proxy/streams/join/follow"
	"sttcp/proxy/types/conn"
)

const (
	// responseTimeout is how long a joining server may be silent while it owes a response. Some servers delay their greeting on
	// purpose.
	responseTimeout = 12 * time.Second
	// differenceTimeout is how long to wait for more bytes when a response does not match. It allows for a retransmission.
	differenceTimeout = time.Second
	// maxUnmatched limits how many bytes from a joining server are buffered.
	maxUnmatched = 256 << 10
)

// replay sends a journal's requests to a joining server one at a time, and compares each response with the original.
type replay struct {
	masks []*regexp.Regexp
	epoch uint32 // of the journal

	unacked []byte // bytes for the server that it has not acknowledged
	written uint32 // total number of bytes for the server
	done    uint64 // ID of the last exchange whose response matched; 0: none
	asked   uint64 // ID of the last exchange whose request is in the stream

	current   session.Exchange    // the exchange `asked`
	unmatched []byte              // the server's bytes after the response to exchange `done`
	received  uint32              // length of the server's stream
	changedAt time.Time           // when the server last received a request or sent bytes
	ahead     follow.SegmentQueue // the server's out-of-order segments
	hasEnded  bool                // the server's FIN and all earlier bytes have arrived
	hasNews   bool                // the server has sent bytes since the last call of advance
	logins    int                 // number of replayed requests
}

// replayMatch is the result of comparing the joining server's bytes with the original response.
type replayMatch uint8

const (
	incomplete replayMatch = iota
	differing              // no match so far; more bytes may change that
	equal
)

// write appends data to the stream that is sent to the server.
func (r *replay) write(data []byte) {
	r.unacked = append(r.unacked, data...)
	r.written += uint32(len(data))
}

// acked returns the number of bytes that the server has acknowledged.
func (r *replay) acked() uint32 { return r.written - uint32(len(r.unacked)) }

func (r *replay) recordAcked(offset uint32) {
	if n := int(offset - r.acked()); n > 0 && n <= len(r.unacked) {
		r.unacked = r.unacked[n:]
	}
}

// receive reassembles the server's stream. It queues a segment that is out of order, and otherwise appends it together with
// the queued segments that now follow.
func (r *replay) receive(segment conn.Segment) {
	if conn.Before(r.received, segment.Seq) {
		r.ahead.Add(segment)
		return
	}
	r.extend(segment)
	for !r.ahead.IsEmpty() && !conn.Before(r.received, r.ahead.First().Seq) {
		r.extend(r.ahead.Pop())
	}
}

// extend appends the new part of an in-order segment.
func (r *replay) extend(segment conn.Segment) {
	if old := int(r.received - segment.Seq); old < len(segment.Data) {
		r.unmatched = append(r.unmatched, segment.Data[old:]...)
		r.received = segment.End()
		r.hasNews = true
	}
	r.hasEnded = r.hasEnded || segment.FIN && segment.End() == r.received
}

// recordNews records the time if the server has sent bytes since the last call.
func (r *replay) recordNews(now time.Time) {
	if r.hasNews {
		r.changedAt = now
		r.hasNews = false
	}
}

// advance checks the server's responses and writes the journal's next request whenever a response matches. isComplete means
// that the server has answered the whole journal and sent nothing else. Otherwise `again` is the next timeout.
func (r *replay) advance(now time.Time, journal []session.Exchange) (isComplete bool, again time.Time, failure FailureReason) {
	r.recordNews(now)
	if len(r.unmatched) > maxUnmatched {
		return false, time.Time{}, ResponseDiffers
	}
	for r.asked != r.done || r.ask(now, journal) {
		result, length := r.match()
		if result == incomplete {
			return r.wait(now, responseTimeout, TimedOut)
		}
		if result == differing {
			return r.wait(now, differenceTimeout, ResponseDiffers)
		}
		r.unmatched = r.unmatched[length:]
		r.done = r.asked
	}
	if len(r.unmatched) > 0 { // it may be a greeting that the primary has not sent yet
		return r.wait(now, responseTimeout, ResponseDiffers)
	}
	if len(r.unacked) > 0 {
		return r.wait(now, responseTimeout, TimedOut)
	}
	return true, time.Time{}, ""
}

// wait returns the results of advance for a response that has not matched yet: the next deadline, or failure after the
// timeout.
func (r *replay) wait(now time.Time, timeout time.Duration, failure FailureReason) (bool, time.Time, FailureReason) {
	if deadline := r.changedAt.Add(timeout); now.Before(deadline) {
		return false, deadline, ""
	}
	return false, time.Time{}, failure
}

// ask writes the next request. It returns false if the journal has no more requests.
func (r *replay) ask(now time.Time, journal []session.Exchange) bool {
	i := firstAfter(journal, r.asked)
	if i == len(journal) {
		return false
	}
	r.current = journal[i]
	r.asked = journal[i].ID
	r.changedAt = now
	r.current.Response = bytes.Clone(r.current.Response) // the session may replace this exchange in the meantime
	r.write(r.current.Request)
	if len(r.current.Request) > 0 {
		r.logins++
	}
	return true
}

// firstAfter returns the index of the first exchange with a higher ID, or the journal's length.
func firstAfter(journal []session.Exchange, id uint64) int {
	i, _ := slices.BinarySearchFunc(journal, id+1, func(e session.Exchange, id uint64) int { return int(int64(e.ID - id)) })
	return i
}

// match compares the server's bytes with the current response. If they match, `length` of them belong to it.
func (r *replay) match() (result replayMatch, length int) {
	if r.current.Pattern != "" {
		return r.matchPattern()
	}
	m := compare.UnderMasks(r.masks, [2][]byte{r.current.Response, r.unmatched}, [2]int{}, true)
	switch {
	case m.Differs:
		return differing, 0
	case m.Equal[0] < len(r.current.Response):
		return incomplete, 0
	}
	return equal, m.Equal[1]
}

func (r *replay) matchPattern() (result replayMatch, length int) {
	pattern, err := regexp.Compile(`\A(?:` + r.current.Pattern + `)\z`)
	beginning, hasEnd := bytes.CutSuffix(r.unmatched, r.current.Response)
	switch {
	case err == nil && hasEnd && pattern.Match(beginning):
		return equal, len(r.unmatched)
	case len(r.unmatched) == 0:
		return incomplete, 0
	}
	return differing, 0
}
