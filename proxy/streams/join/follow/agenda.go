package follow

import (
	"container/heap"
	"time"

	"sttcp/proxy/types/conn"
)

const (
	// RecheckSoon is the retry interval of a command that should take effect at once, or that only waits for the client's
	// delayed ACK.
	RecheckSoon = 10 * time.Millisecond
	// RecheckLater is the retry interval while a condition may last longer, such as a primary that cannot be replaced yet.
	RecheckLater = 250 * time.Millisecond
	// firstPause is the backoff after a first failure.
	firstPause = 100 * time.Millisecond
	// MaxConnPause limits the backoff of a single connection.
	MaxConnPause = time.Minute
)

// RecheckAfter returns the delay before a refused command is retried. The delay grows with the time of refusal, up to a
// second.
func RecheckAfter(refusedFor time.Duration) time.Duration {
	return min(max(refusedFor/4, RecheckSoon), time.Second)
}

// Backoff returns a pause that doubles with each failure, up to a limit.
func Backoff(failures int, limit time.Duration) time.Duration {
	return min(firstPause<<min(failures, 16), limit)
}

// Earliest returns the earlier of two times. The zero time stands for never.
func Earliest(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

// Agenda schedules the checks of all connections. A connection that is not on the agenda causes no work.
type Agenda struct {
	alarm  chan struct{}
	due    []*Conn // connections to check at once, in this order
	timers timers
}

// turn says whether a connection is in line for a check.
type turn uint8

const (
	notDue  turn = iota
	due          // it is in Agenda.due
	removed      // it is no longer followed, and never becomes due again
)

// NewAgenda returns an empty Agenda.
func NewAgenda() *Agenda { return &Agenda{alarm: make(chan struct{}, 1)} }

// Alarm returns the channel that signals new work. Reading it needs no lock.
func (a *Agenda) Alarm() <-chan struct{} { return a.alarm }

// Ring signals new work.
func (a *Agenda) Ring() {
	select {
	case a.alarm <- struct{}{}:
	default:
	}
}

// ExpireTimers makes the connections due whose time has come.
func (a *Agenda) ExpireTimers(now time.Time) {
	for len(a.timers) > 0 && !a.timers[0].wakeAt.After(now) {
		heap.Pop(&a.timers).(*Conn).MarkDue()
	}
}

// NextTimer returns when the next timer expires, or zero if there is none.
func (a *Agenda) NextTimer() time.Time {
	if len(a.timers) == 0 {
		return time.Time{}
	}
	return a.timers[0].wakeAt
}

// HasDue reports whether a connection waits for its check.
func (a *Agenda) HasDue() bool { return len(a.due) > 0 }

// PopDue takes the first due connection from the agenda. It returns false if that connection was removed meanwhile.
func (a *Agenda) PopDue() (conn.ID, bool) {
	c := a.due[0]
	a.due[0] = nil
	a.due = a.due[1:]
	if c.turn == removed {
		return c.ID, false
	}
	c.turn = notDue
	return c.ID, true
}

// Remove ends the checks of a connection for good.
func (a *Agenda) Remove(c *Conn) {
	if !c.wakeAt.IsZero() {
		heap.Remove(&a.timers, c.timer)
	}
	c.turn = removed
}

// IsRemoved reports whether the connection is no longer followed.
func (c *Conn) IsRemoved() bool { return c.turn == removed }

// MarkDue schedules a check of the connection as soon as possible.
func (c *Conn) MarkDue() {
	if c.turn != notDue {
		return
	}
	c.turn = due
	c.agenda.due = append(c.agenda.due, c)
	c.agenda.Ring()
}

// WakeAt schedules a check of the connection, unless an earlier check is scheduled. The zero time has no effect.
func (c *Conn) WakeAt(at time.Time) {
	switch {
	case at.IsZero():
	case c.wakeAt.IsZero():
		c.wakeAt = at
		heap.Push(&c.agenda.timers, c)
	case at.Before(c.wakeAt):
		c.wakeAt = at
		heap.Fix(&c.agenda.timers, c.timer)
	}
}

// timers is a heap of connections by wakeAt.
type timers []*Conn

func (t timers) Len() int { return len(t) }

func (t timers) Less(a, b int) bool { return t[a].wakeAt.Before(t[b].wakeAt) }

func (t timers) Swap(a, b int) {
	t[a], t[b] = t[b], t[a]
	t[a].timer = a
	t[b].timer = b
}

func (t *timers) Push(x any) {
	c := x.(*Conn)
	c.timer = len(*t)
	*t = append(*t, c)
}

func (t *timers) Pop() any {
	last := len(*t) - 1
	c := (*t)[last]
	(*t)[last] = nil
	*t = (*t)[:last]
	c.wakeAt = time.Time{}
	return c
}
