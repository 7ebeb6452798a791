package health

import "time"

// Stagger spreads the checks of a gateway's servers over their interval. If thousands began at once, some would time out in a
// queue of this host, and healthy servers would be marked down. The zero value is for a single server.
type Stagger struct {
	Before int // number of servers in the services that come before this one
	Total  int // number of servers in all services
}

const (
	// burst is the number of checks that begin together. Waking the daemon costs more than a check.
	burst      = 50
	regularGap = 500 * time.Millisecond // between two bursts, if the interval has room for that
	startGap   = 50 * time.Millisecond  // the same for the first checks, for which the daemon's start waits
)

// timetable has the times of a server's regular checks. They keep their phase after a delay, or a stall of the daemon would make
// all checks coincide from then on.
type timetable struct {
	origin   time.Time // any of these times that is not in the future when the first check begins
	interval time.Duration
}

// plan returns when the first check of a server is due, and the timetable of the following checks.
func (s Stagger) plan(start time.Time, server int, interval time.Duration) (first time.Time, rest timetable) {
	rank := time.Duration(s.Before/burst + server/burst) // a small service's servers are checked together, so they can be compared
	bursts := time.Duration(max(s.Total-1, 0)/burst + 1)
	gap := min(regularGap, interval/bursts)
	return start.Add(rank * min(gap, startGap)), timetable{start.Add(-rank * gap), interval}
}

// after returns the first time in the timetable that is later than t.
func (tt timetable) after(t time.Time) time.Time {
	return tt.origin.Add(t.Sub(tt.origin).Truncate(tt.interval) + tt.interval)
}
