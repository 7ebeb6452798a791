package status

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"sttcp/proxy/catalog"
	"sttcp/proxy/datapath"
	"sttcp/proxy/join"
	"sttcp/proxy/protocol/session"
)

// Joins is the part of join.Joiner that this package reads.
type Joins interface {
	Report(join.ID) (join.Report, bool)
	Counters(service uint16) (join.Counters, bool)
}

// JoinReport is what is known about the joins of a connection.
type JoinReport struct {
	join.Report
	HasSession bool // its service has one
	IsFollowed bool // otherwise Report is empty
}

// ReportOf returns what is known about the joins of a service's connection.
func ReportOf(joins Joins, s *catalog.Service, c datapath.Connection) JoinReport {
	r := JoinReport{HasSession: s.Config.HasSession()}
	if r.HasSession {
		r.Report, r.IsFollowed = joins.Report(join.ID(c.ID))
	}
	return r
}

// NoSession is the reason why a connection of a service without a session cannot join.
const NoSession = "its service has no session"

// WhyCannotJoin returns why no server can join the connection now, or "" if nothing is known against that.
func (r JoinReport) WhyCannotJoin() string {
	switch {
	case !r.HasSession:
		return NoSession
	case !r.IsFollowed:
		return "the gateway does not follow its stream"
	case r.Obstacle != "":
		return string(r.Obstacle)
	case r.Stage == join.CannotJoin && r.Failure != "":
		return join.Reasons[r.Failure]
	case r.Stage == join.CannotJoin:
		return "no server is left that may get its session"
	}
	return ""
}

// WhyNotJoined returns why a connection that lacks a leg has not got it yet.
func (r JoinReport) WhyNotJoined() string {
	switch why := r.WhyCannotJoin(); {
	case why != "":
		return why
	case r.Stage == join.NoServer:
		return "no other server is up"
	case r.Stage == join.NeedsNothing:
		return "no server is available to join it"
	case r.Position != session.AtBoundary:
		return r.WhyUnsettled()
	case r.Failure != "":
		return join.Reasons[r.Failure]
	}
	return "its join is not complete"
}

// WhyUnsettled returns why a connection does not rest at a boundary.
func (r JoinReport) WhyUnsettled() string {
	switch {
	case !r.IsFollowed:
		return "it is busy, and the gateway does not follow its stream"
	case r.Position == session.NeedsClient:
		return "it is within a request, a login or a transaction"
	case r.Position == session.AwaitsAnswer:
		return "it waits for an answer"
	}
	return "it has not come to rest"
}

// IsUnderWay reports whether the connection needs a leg, and may get it without an operator.
func (r JoinReport) IsUnderWay() bool {
	return r.Stage == join.Waiting || r.Stage == join.Connecting || r.Stage == join.InReplay || r.Stage == join.Replayed
}

// countJoins returns the numbers of a service, or nil if it has no session. Failed has all reasons.
func countJoins(joins Joins, service uint16) *JoinCounts {
	counters, hasSession := joins.Counters(service)
	if !hasSession {
		return nil
	}
	counts := &JoinCounts{
		Joined: counters.Joined, Failed: map[string]uint64{}, Sessions: counters.Sessions, JournalBytes: counters.JournalBytes,
	}
	for reason := range join.Reasons {
		counts.Failed[string(reason)] = counters.Failed[reason]
	}
	return counts
}

// joinLogEvery is the minimum time between two lines about the same service, server and result.
const joinLogEvery = 10 * time.Second

// JoinLog sums up the results of joins for the log, because a server that returns causes one for each connection. Its
// methods may be called concurrently. The zero value is ready for use.
type JoinLog struct {
	mu   sync.Mutex
	sums map[joinKind]joinSum
}

type joinKind struct {
	service, server uint16
	failure         join.Reason
}

type joinSum struct {
	unlogged int
	loggedAt time.Time
}

// Add counts a result.
func (l *JoinLog) Add(r join.Result) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.sums == nil {
		l.sums = map[joinKind]joinSum{}
	}
	kind := joinKind{r.Service, r.Server, r.Failure}
	sum := l.sums[kind]
	sum.unlogged++
	l.sums[kind] = sum
}

// Run writes the sums that are due each second, until ctx ends.
func (l *JoinLog) Run(ctx context.Context, log *slog.Logger, services []*catalog.Service) {
	for tick := time.Tick(time.Second); ; {
		select {
		case <-ctx.Done():
			l.write(log, services, time.Now().Add(joinLogEvery))
			return
		case now := <-tick:
			l.write(log, services, now)
		}
	}
}

func (l *JoinLog) write(log *slog.Logger, services []*catalog.Service, now time.Time) {
	for kind, n := range l.takeDue(now) {
		for _, s := range services {
			if s.ID != kind.service {
				continue
			}
			about := log.With("service", s.Name, "server", s.ServerOf(datapath.Leg{Server: kind.server}))
			if kind.failure == "" {
				about.Info(LogJoin, "connections", n)
			} else {
				about.Warn("joins failed", "joins", n, "reason", kind.failure, "explanation", join.Reasons[kind.failure])
			}
		}
	}
}

// takeDue returns the sums that may be logged now, and sets them to 0.
func (l *JoinLog) takeDue(now time.Time) map[joinKind]int {
	l.mu.Lock()
	defer l.mu.Unlock()
	due := map[joinKind]int{}
	for kind, sum := range l.sums {
		if sum.unlogged > 0 && now.Sub(sum.loggedAt) >= joinLogEvery {
			due[kind], l.sums[kind] = sum.unlogged, joinSum{loggedAt: now}
		}
	}
	return due
}
