package order

import (
	"cmp"
	"slices"
	"time"

	"sttcp/proxy/conn"
)

// maxInterrupted limits the memory for transactions that never go on.
const maxInterrupted = 64

// interrupted lists the connections whose turns have timed out in the middle of a transaction. They get priority, because
// later requests may be blocked by their locks. If the COMMIT queued behind those requests, each request would run into a
// timeout, and the two servers might grant the lock in different orders.
type interrupted struct {
	connections []conn.ID     // the oldest first
	isResumed   bool          // the last turn has gone to such a connection
	awaitedTill time.Duration // the end of the wait for the others; 0: it has not begun
}

// successor returns who follows a turn that ends with the action Grant or Preempt.
//
// After a timeout an interrupted transaction goes first, because the holder probably waits for its lock. When that transaction
// has ended, the former holder has the lock and must finish too. Otherwise each further transaction would wait for the one before.
func (q *Queue) successor(now time.Duration, h Holder, action Action, timeouts Timeouts) Decision {
	in := &q.interrupted
	d := Decision{Action: action}
	if action == Preempt && h.isInTransaction() && !in.isResumed { // only once, or two endless transactions would exclude all others
		d.interrupts = new(h.ID)
	}
	i := slices.IndexFunc(in.connections, func(id conn.ID) bool { return q.waiters[id] != nil })
	if i >= 0 && (action == Preempt || in.isResumed) {
		d.To = in.connections[i]
		return d
	}
	if action == Grant && in.isResumed && len(in.connections) > 0 {
		in.awaitedTill = cmp.Or(in.awaitedTill, now+timeouts.Response)
		if now < in.awaitedTill {
			return Decision{Action: Wait, Until: in.awaitedTill}
		}
		in.connections = nil
	}
	d.To = q.line.next(now)
	return d
}

// noteTurn records that a decision has begun a turn.
func (in *interrupted) noteTurn(d Decision) {
	if d.interrupts != nil {
		in.connections = append(in.connections, *d.interrupts)
	}
	in.connections = in.connections[max(0, len(in.connections)-maxInterrupted):]
	in.isResumed = slices.Contains(in.connections, d.To)
	in.connections = slices.DeleteFunc(in.connections, func(id conn.ID) bool { return id == d.To })
	in.awaitedTill = 0
}
