package pool

import (
	"slices"
	"time"

	"sttcp/proxy/streams/join/follow"
)

// Retry is a connection's backoff after failed joins.
type Retry struct {
	failures int       // joins in a row that have failed, or whose legs were of no use
	pausedTo time.Time // no join begins before this time
	NoRetry  []uint16  // servers that must not be tried again, because each try may count as a failed login
}

// Failures returns the number of joins in a row that have failed.
func (r *Retry) Failures() int { return r.failures }

// PausedTo returns the time before which no join begins.
func (r *Retry) PausedTo() time.Time { return r.pausedTo }

// Pause delays the connection's next join.
func (r *Retry) Pause(now time.Time) {
	r.pausedTo = now.Add(follow.Backoff(r.failures, follow.MaxConnPause))
	r.failures++
}

// lagPenalty is the backoff after a leg was dropped for lagging, expressed as a number of failed joins. It is high because
// each lagging leg stalls the client.
const lagPenalty = 6

// PauseAfterLag delays the next join after a leg was dropped for lagging.
func (r *Retry) PauseAfterLag(now time.Time) {
	r.failures = max(r.failures, lagPenalty)
	r.Pause(now)
}

// resetPause is the time within which two servers that refuse the same input have both reset the connection.
const resetPause = time.Second

// PauseAfterReset delays the next join after a server has reset its leg. If that server has refused the client's input, the other
// server is about to reset too. A new backup knows nothing of that input, and would keep the connection open for ever.
func (r *Retry) PauseAfterReset(now time.Time) {
	if until := now.Add(resetPause); until.After(r.pausedTo) {
		r.pausedTo = until
	}
}

// ResetFailures makes the next pause the shortest. A running pause continues.
func (r *Retry) ResetFailures() { r.failures = 0 }

// EndPause lets the next join begin at once.
func (r *Retry) EndPause() {
	r.failures = 0
	r.pausedTo = time.Time{}
}

// StopRetrying keeps the connection from trying a server again.
func (r *Retry) StopRetrying(server uint16) {
	if r.MayTry(server) {
		r.NoRetry = append(r.NoRetry, server)
	}
}

// MayTry reports whether the connection may still try a server.
func (r *Retry) MayTry(server uint16) bool { return !slices.Contains(r.NoRetry, server) }

// Allow lets the connection try a server again at once.
func (r *Retry) Allow(server uint16) {
	r.EndPause()
	r.NoRetry = slices.DeleteFunc(r.NoRetry, func(id uint16) bool { return id == server })
}
