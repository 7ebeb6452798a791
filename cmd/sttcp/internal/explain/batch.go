package explain

import (
	"bytes"
	"fmt"
	"slices"

	"sttcp/proxy/capture"
)

// A client waits only for the primary's response. So a slower backup gets several requests at once, which one server never
// would. A program that executes them concurrently, such as OpenLDAP, then responds in another order, or not at all.

const (
	maxHistories    = 256      // connections that have one; a capture follows fewer
	maxHistoryBytes = 64 << 10 // of each server
	maxHistoryTurns = 256
)

// history contains a stretch of a connection without cuts, because no cut fits responses that have changed places. It begins
// anew at each request before which both servers have sent the same, and stops when it is full.
type history struct {
	sent          [2][]byte
	turns         []turn // their positions are those in sent, and they have only the beginning of the request
	hasClosed     [2]bool
	turnsAtClose  int // how many turns the backup had got when it closed the connection
	isInterrupted bool
}

// add records the bytes or the end of a stream.
func (h *history) add(r capture.Record) {
	switch {
	case h.isInterrupted:
	case r.Kind == capture.Gap:
		h.isInterrupted = true
	case r.Stream == capture.Client:
		h.addRequest(r.Data)
	case r.Kind == capture.Data:
		room := maxHistoryBytes - len(h.sent[r.Stream])
		h.sent[r.Stream] = append(h.sent[r.Stream], r.Data[:min(len(r.Data), room)]...)
		h.isInterrupted = len(r.Data) > room
	default:
		if r.Stream == capture.Backup && !h.hasClosed[r.Stream] {
			h.turnsAtClose = len(h.turns)
		}
		h.hasClosed[r.Stream] = true
	}
}

func (h *history) addRequest(data []byte) {
	if len(data) == 0 {
		return
	}
	beginsTurn := len(h.turns) == 0 || h.turns[len(h.turns)-1].at[0] < len(h.sent[0])
	if beginsTurn && bytes.Equal(h.sent[0], h.sent[1]) {
		*h = history{hasClosed: h.hasClosed}
	}
	if beginsTurn && len(h.turns) == maxHistoryTurns {
		h.isInterrupted = true
		return
	}
	if beginsTurn {
		h.turns = append(h.turns, turn{at: [2]int{len(h.sent[0]), len(h.sent[1])}})
	}
	last := &h.turns[len(h.turns)-1]
	last.data = append(last.data, data[:min(len(data), maxLine-len(last.data))]...)
}

// response returns the primary's response to the turn with an index.
func (h *history) response(i int) []byte {
	if i+1 < len(h.turns) {
		return h.sent[0][h.turns[i].at[0]:h.turns[i+1].at[0]]
	}
	return h.sent[0][h.turns[i].at[0]:]
}

// findBatch returns evidence that the backup has behaved differently because it got a request early, or "".
func (h *history) findBatch(backup string) string {
	for i := 1; i < len(h.turns); i++ {
		var outcome string
		switch {
		case h.hasOvertaken(i):
			outcome = "It answered the later request first."
		case h.hasAbandoned(i):
			outcome = "It closed the connection, and left responses out."
		default:
			continue
		}
		return fmt.Sprintf("%s got %s before it had answered %s. %s", backup, quote(h.turns[i].data), quote(h.turns[i-1].data), outcome)
	}
	return ""
}

// hasOvertaken reports whether the backup has begun its response to a turn before it ended that to the previous one.
func (h *history) hasOvertaken(i int) bool {
	if bytes.Equal(h.turns[i-1].data, h.turns[i].data) {
		return false // nothing shows which response belongs to which
	}
	earlier, later := h.response(i-1), h.response(i)
	endOfEarlier := h.locate(func(n int) []byte { return earlier[max(0, len(earlier)-n):] })
	beginningOfLater := h.locate(func(n int) []byte { return later[:min(len(later), n)] })
	followsItsRequest := beginningOfLater >= h.turns[i].at[1]
	return followsItsRequest && beginningOfLater < endOfEarlier
}

// locate returns where the backup has sent the shortest part of a response that each server has sent exactly once, or -1.
func (h *history) locate(part func(length int) []byte) int {
	for _, length := range []int{12, 32, maxLine} {
		text := part(length)
		if len(text) > 0 && bytes.Count(h.sent[0], text) == 1 && bytes.Count(h.sent[1], text) == 1 {
			return bytes.Index(h.sent[1], text)
		}
	}
	return -1
}

// hasAbandoned reports whether a turn is the client's farewell, and the backup has obeyed it although it still owed a response.
func (h *history) hasAbandoned(i int) bool {
	isFarewell := i == len(h.turns)-1 && !slices.Contains(h.hasClosed[:], false)
	if hasGotIt := h.turnsAtClose > i; !isFarewell || !hasGotIt {
		return false
	}
	at := h.turns[i].at
	agreedUntilThen := bytes.HasPrefix(h.sent[0], h.sent[1][:at[1]])
	hasLeftOut := len(h.sent[1]) < at[0] && isSubsequence(h.sent[1], h.sent[0])
	return agreedUntilThen && hasLeftOut
}

// isSubsequence reports whether part is whole with some bytes left out.
func isSubsequence(part, whole []byte) bool {
	for _, b := range whole {
		if len(part) > 0 && part[0] == b {
			part = part[1:]
		}
	}
	return len(part) == 0
}
