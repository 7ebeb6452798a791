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

// RecheckAfter returns the delay before a refused command is retried. The delay grows the longer the command has been refused,
// up to a second.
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

// Scheduler schedules the checks of all connections. A connection that is not scheduled causes no work.
type Scheduler struct {
	alarm  chan struct{}
	due    []*Conn // connections to check at once, in this order
	timers timerHeap
}

// checkQueueState indicates whether a connection is queued for a check.
type checkQueueState uint8

const (
	notDue  checkQueueState = iota
	due                     // it is in Scheduler.due
	removed                 // it is no longer followed, and never becomes due again
)

// NewScheduler returns an empty Scheduler.
func NewScheduler() *Scheduler { return &Scheduler{alarm: make(chan struct{}, 1)} }

// Alarm returns the channel that signals new work. Reading it needs no lock.
func (s *Scheduler) Alarm() <-chan struct{} { return s.alarm }

// Ring signals new work.
func (s *Scheduler) Ring() {
	select {
	case s.alarm <- struct{}{}:
	default:
	}
}

// ExpireTimers marks the connections whose timers have expired as due.
func (s *Scheduler) ExpireTimers(now time.Time) {
	for len(s.timers) > 0 && !s.timers[0].wakeAt.After(now) {
		heap.Pop(&s.timers).(*Conn).MarkDue()
	}
}

// NextTimer returns when the next timer expires, or zero if there is none.
func (s *Scheduler) NextTimer() time.Time {
	if len(s.timers) == 0 {
		return time.Time{}
	}
	return s.timers[0].wakeAt
}

// HasDue reports whether any connection is waiting to be checked.
func (s *Scheduler) HasDue() bool { return len(s.due) > 0 }

// PopDue takes the first due connection from the scheduler. It returns false if that connection has since been removed.
func (s *Scheduler) PopDue() (conn.ID, bool) {
	c := s.due[0]
	s.due[0] = nil
	s.due = s.due[1:]
	if c.queueState == removed {
		return c.ID, false
	}
	c.queueState = notDue
	return c.ID, true
}

// Remove permanently stops the checks of a connection.
func (s *Scheduler) Remove(c *Conn) {
	if !c.wakeAt.IsZero() {
		heap.Remove(&s.timers, c.timer)
	}
	c.queueState = removed
}

// IsRemoved reports whether the connection is no longer followed.
func (c *Conn) IsRemoved() bool { return c.queueState == removed }

// MarkDue schedules a check of the connection as soon as possible.
func (c *Conn) MarkDue() {
	if c.queueState != notDue {
		return
	}
	c.queueState = due
	c.scheduler.due = append(c.scheduler.due, c)
	c.scheduler.Ring()
}

// WakeAt schedules a check of the connection, unless an earlier check is scheduled. The zero time has no effect.
func (c *Conn) WakeAt(at time.Time) {
	switch {
	case at.IsZero():
	case c.wakeAt.IsZero():
		c.wakeAt = at
		heap.Push(&c.scheduler.timers, c)
	case at.Before(c.wakeAt):
		c.wakeAt = at
		heap.Fix(&c.scheduler.timers, c.timer)
	}
}

// timerHeap is a heap of connections by wakeAt.
type timerHeap []*Conn

func (t timerHeap) Len() int { return len(t) }

func (t timerHeap) Less(a, b int) bool { return t[a].wakeAt.Before(t[b].wakeAt) }

func (t timerHeap) Swap(a, b int) {
	t[a], t[b] = t[b], t[a]
	t[a].timer = a
	t[b].timer = b
}

func (t *timerHeap) Push(x any) {
	c := x.(*Conn)
	c.timer = len(*t)
	*t = append(*t, c)
}

func (t *timerHeap) Pop() any {
	last := len(*t) - 1
	c := (*t)[last]
	(*t)[last] = nil
	*t = (*t)[:last]
	c.wakeAt = time.Time{}
	return c
}
