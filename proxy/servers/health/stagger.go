package health

import "time"

// Stagger spreads the checks of a gateway's servers over their interval. If thousands began at once, some would time out in a
// queue of this host, and healthy servers would be marked down. The zero value spreads nothing.
type Stagger struct {
	Before int // number of servers in the services that come before this one
	Total  int // number of servers in all services
}

const (
	regularGap = 10 * time.Millisecond // between the checks of two servers, if the interval has room for that
	startGap   = time.Millisecond      // the same for their first checks, for which the daemon's start waits
)

// timetable has the times of a server's regular checks. They keep their phase after a delay, or a stall of the daemon would make
// all checks coincide from then on.
type timetable struct {
	origin   time.Time // any of these times that is not in the future when the first check begins
	interval time.Duration
}

// plan returns when the first check of a server is due, and the timetable of the following checks.
func (s Stagger) plan(start time.Time, server int, interval time.Duration) (first time.Time, rest timetable) {
	if s.Total == 0 {
		return start, timetable{start, interval}
	}
	rank := time.Duration(s.Before + server)
	gap := min(regularGap, interval/time.Duration(s.Total))
	advance := (rank * gap).Truncate(regularGap) // checks that begin together cost the daemon only one wake-up
	return start.Add(rank * min(gap, startGap)), timetable{start.Add(-advance), interval}
}

// after returns the first time in the timetable that is later than t.
func (tt timetable) after(t time.Time) time.Time {
	return tt.origin.Add(t.Sub(tt.origin).Truncate(tt.interval) + tt.interval)
}
