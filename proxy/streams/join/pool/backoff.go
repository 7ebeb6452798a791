package pool

import (
	"slices"
	"time"

	"sttcp/proxy/streams/join/follow"
)

// Backoff is a connection's backoff after failed joins.
type Backoff struct {
	failures int       // consecutive joins that failed or produced a useless leg
	pausedTo time.Time // no join begins before this time
	NoRetry  []uint16  // servers that must not be tried again, because each try may count as a failed login
}

// Failures returns the number of consecutive failed joins.
func (b *Backoff) Failures() int { return b.failures }

// PausedTo returns the time before which no join begins.
func (b *Backoff) PausedTo() time.Time { return b.pausedTo }

// Pause delays the connection's next join.
func (b *Backoff) Pause(now time.Time) {
	b.pausedTo = now.Add(follow.Backoff(b.failures, follow.MaxConnPause))
	b.failures++
}

// lagPenalty is the backoff after a leg was dropped for lagging, expressed as a number of failed joins. It is high because
// each lagging leg stalls the client.
const lagPenalty = 6

// PauseAfterLag delays the next join after a leg was dropped for lagging.
func (b *Backoff) PauseAfterLag(now time.Time) {
	b.failures = max(b.failures, lagPenalty)
	b.Pause(now)
}

// resetPause is how long after one server's reset the other server is expected to reset too, if both reject the same input.
const resetPause = time.Second

// PauseAfterReset delays the next join after a server has reset its leg. If that server rejected the client's input, the other
// server is about to reset too. A new backup would never see that input, and would keep the connection open forever.
func (b *Backoff) PauseAfterReset(now time.Time) {
	if until := now.Add(resetPause); until.After(b.pausedTo) {
		b.pausedTo = until
	}
}

// ResetFailures resets the backoff to its minimum. A pause that has already begun continues.
func (b *Backoff) ResetFailures() { b.failures = 0 }

// EndPause lets the next join begin at once.
func (b *Backoff) EndPause() {
	b.failures = 0
	b.pausedTo = time.Time{}
}

// StopRetrying keeps the connection from trying a server again.
func (b *Backoff) StopRetrying(server uint16) {
	if b.MayTry(server) {
		b.NoRetry = append(b.NoRetry, server)
	}
}

// MayTry reports whether the connection may still try a server.
func (b *Backoff) MayTry(server uint16) bool { return !slices.Contains(b.NoRetry, server) }

// Allow lets the connection try a server again at once.
func (b *Backoff) Allow(server uint16) {
	b.EndPause()
	b.NoRetry = slices.DeleteFunc(b.NoRetry, func(id uint16) bool { return id == server })
}
