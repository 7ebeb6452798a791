package order

import (
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/types/conn"
)

const (
	// probeAfter is the time after which a keep-alive prompts the servers to acknowledge. Their delayed ACKs would take 40
	// ms.
	probeAfter = 2 * time.Millisecond
	// linger is how long the servers must be silent before a time slice ends, if the data was not parsed and may have been several
	// requests.
	linger = 2 * time.Millisecond
	// grantTimeout is how long to wait for the data plane to handle returned packets. Packets that arrive later are queued again.
	grantTimeout = 10 * time.Millisecond
	// ackTimeout is how long to wait for a client's delayed acknowledgement, which takes up to 200 ms.
	ackTimeout = 250 * time.Millisecond
	// stepEvery is the longest time between two steps. A longer gap means that the daemon was late.
	stepEvery = 20 * time.Millisecond
	// minHoldTime is the minimum time for which new data can extend a time slice, even if the timeouts are shorter.
	minHoldTime = 100 * time.Millisecond
)

// Timeouts limit how long a time slice lasts while nothing happens. The zero value means that the service is not serialized.
type Timeouts struct {
	Response time.Duration // for a response that is due
	Silence  time.Duration // for a request that may never get a response
	Lag      time.Duration // for a server that is behind the other server
}

// Counts are the counters of a serialized service.
type Counts struct {
	Waits       uint64  `json:"waits"`        // how often a connection has waited for its time slice
	WaitSeconds float64 `json:"wait_seconds"` // the sum of these waits
	Timeouts    uint64  `json:"timeouts"`     // time slices that ended before the servers were known to be done
}

// TokenHolder is the connection that holds the token.
type TokenHolder struct {
	ID       conn.ID
	State    conn.TokenState
	Activity session.ServerActivity
	ActiveAt time.Duration // when data last passed or State last changed
}

// Action is what the caller of Queue.Step must do.
type Action uint8

// The actions.
const (
	Wait    Action = iota // call Step again on any change, and at Decision.Until
	Probe                 // make the holder's servers acknowledge what they have
	Grant                 // move the token to Decision.To, and return that connection's packets
	Preempt               // like Grant, but the previous time slice timed out, so the order is uncertain
)

// Decision is the result of Queue.Step.
type Decision struct {
	Action Action
	To     conn.ID       // with Grant and Preempt
	Until  time.Duration // with Wait
}

// holderState is what a Queue remembers of the current holder while other connections wait.
type holderState struct {
	holder   conn.ID
	began    time.Duration // when the first other connection had to wait for this holder; 0: there is no time slice
	excused  time.Duration // how long the time slice has been waiting for a server or for the daemon
	seenAt   time.Duration // time of the last step
	wasLate  bool          // at the last step, the time slice waited for a server
	probedAt time.Duration // TokenHolder.ActiveAt at the last probe
}

// Step decides what to do next. The queue must not be empty. After Grant or Preempt, the caller tries to update the token
// atomically, and calls Take on success. On failure, the holder's state has changed in the meantime, and the caller calls Step
// again.
func (q *Queue) Step(now time.Duration, h TokenHolder, timeouts Timeouts) Decision {
	q.holderState.observe(now, h)
	// The holder's own activity extends the time slice only up to a limit. Otherwise one client could block all others.
	limit := q.holderState.began + max(timeouts.Response, minHoldTime) + min(q.holderState.excused, timeouts.Lag)
	timeout, then := h.patience(timeouts)
	end := min(h.ActiveAt, limit) + timeout
	if timeout == 0 || now >= end {
		return Decision{Action: then, To: q.line.next(now)}
	}
	if h.State != conn.TokenUnacknowledged || q.holderState.probedAt == h.ActiveAt {
		return Decision{Action: Wait, Until: min(end, now+stepEvery)}
	}
	if due := h.ActiveAt + probeAfter; now < due {
		return Decision{Action: Wait, Until: min(due, end)}
	}
	q.holderState.probedAt = h.ActiveAt
	return Decision{Action: Probe}
}

// observe starts a new time slice if the holder has changed. It also adds up the delays caused by a slow server or daemon, which do
// not count against the holder.
func (s *holderState) observe(now time.Duration, h TokenHolder) {
	if s.began == 0 || s.holder != h.ID {
		*s = holderState{holder: h.ID, began: now, seenAt: now}
	}
	if s.wasLate {
		s.excused += now - s.seenAt
	} else {
		s.excused += max(0, now-s.seenAt-stepEvery)
	}
	s.seenAt = now
	s.wasLate = h.awaitsServer()
}

func (h TokenHolder) awaitsServer() bool {
	return h.State == conn.TokenUnacknowledged || h.State == conn.TokenServerLags
}

// patience returns how long the holder may be inactive before its time slice ends. The action is Preempt if that end counts as a
// timeout.
func (h TokenHolder) patience(timeouts Timeouts) (time.Duration, Action) {
	switch {
	case h.State == conn.TokenFree:
		return 0, Grant
	case h.Activity == session.Idle && h.State != conn.TokenGranted:
		return 0, Grant // the session has seen the responses, and the gate passes only what both servers have sent
	case h.awaitsServer():
		return timeouts.Lag, Preempt
	case h.State == conn.TokenGranted:
		return grantTimeout, Grant
	case h.State == conn.TokenUnused:
		return 0, Grant
	case h.State == conn.TokenWindowFull:
		return timeouts.Silence, Preempt
	case h.State == conn.TokenClientLags:
		return max(timeouts.Silence, ackTimeout), Preempt
	case h.Activity == session.Executing:
		return timeouts.Response, Preempt
	case h.Activity == session.Blocking, h.State == conn.TokenSilent:
		return timeouts.Silence, Preempt
	case h.State == conn.TokenResponding:
		return linger, Grant
	}
	return 0, Grant
}
