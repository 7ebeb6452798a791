package login

import (
	"context"
	"errors"
	"slices"
	"time"

	"sttcp/proxy/support/logsum"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/sshproxy/relay"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

const (
	// replyTimeout limits the wait for the first reply to a step. It is sshd's default for LoginGraceTime.
	replyTimeout = 2 * time.Minute
	// refusalDelay is how long a server may delay rejecting a secret. pam_faildelay usually waits 3 s, plus or minus half.
	refusalDelay = 5 * time.Second
	// busyTimeout limits the wait for a server that turns logins away.
	busyTimeout = 10 * time.Second
	// shortOutage covers the first retransmission of a SYN.
	shortOutage = 1200 * time.Millisecond
)

// legs contains the server connections of one login. They go through the login in lockstep.
type legs struct {
	acceptor   *Acceptor
	realClient conn.RealClient
	list       []*leg // the primary first
	replies    chan legReply
	lastLost   reply // of the last leg that was lost
	hasMetBusy bool  // a server turned the gateway away for busyTimeout
}

func newLegs(a *Acceptor, realClient conn.RealClient) *legs {
	return &legs{acceptor: a, realClient: realClient, replies: make(chan legReply)}
}

// reply returns the primary's last reply. Its outcome is lost if no leg is left.
func (s *legs) reply() reply {
	if len(s.list) == 0 {
		return s.lastLost
	}
	return s.list[0].reply
}

// connect starts the login at as many servers as the service has legs. If a server fails, is silent for lag.limit, or goes
// down while it is silent, connect tries the next server.
//
// isBusy is true if a leg is missing because its server had too many unfinished logins for all of busyTimeout. The login must
// then fail. Otherwise an attacker could keep a healthy server busy, so that it misses an upload and is taken out as stale.
func (s *legs) connect(ctx context.Context, user string) (isBusy bool) {
	service := s.acceptor.service
	wanted := service.Legs()
	hasEnough := func() bool { return s.replied() >= wanted }
	for candidates := service.Choose(s.realClient); len(candidates) > 0 && !hasEnough(); {
		count := min(wanted-s.replied(), len(candidates))
		for _, server := range candidates[:count] {
			s.start(ctx, server, user)
		}
		candidates = candidates[count:]
		if len(candidates) > 0 {
			s.awaitUnlessDown(ctx, service.LagLimit(), hasEnough)
		}
	}
	s.await(ctx, replyTimeout, s.hasReply)
	s.awaitUnlessDown(ctx, service.LagLimit(), hasEnough)
	s.await(ctx, replyTimeout, func() bool { return hasEnough() || !slices.ContainsFunc(s.list, (*leg).isRetrying) })
	isBusy = !hasEnough() && s.hasMetBusy
	s.dropSilent(ctx)
	s.dropDifferingBackup()
	return isBusy
}

// awaitUnlessDown is like await, but waits only for timeToRecover if all silent servers have gone down.
func (s *legs) awaitUnlessDown(ctx context.Context, limit time.Duration, isEnough func() bool) {
	first := s.acceptor.timeToRecover(limit)
	s.await(ctx, first, isEnough)
	s.await(ctx, limit-first, func() bool { return isEnough() || s.awaitsOnlyAvoided() })
}

// timeToRecover returns how long a login waits even for a server that is down. That depends on what the server would lose: with two
// legs, a missed upload makes it stale, and in a stateful service any missed command does.
func (a *Acceptor) timeToRecover(limit time.Duration) time.Duration {
	switch {
	case a.isStateful:
		return limit
	case a.service.Legs() > 1:
		return min(limit, a.shortOutage)
	}
	return 0
}

// awaitsOnlyAvoided reports whether all silent servers have gone down, so that a new login would skip them.
func (s *legs) awaitsOnlyAvoided() bool {
	isWorthWaiting := func(l *leg) bool {
		return l.reply.stepResult == pending && !termination.IsAvoided(s.acceptor.service, l.server.ID)
	}
	return !slices.ContainsFunc(s.list, isWorthWaiting)
}

func (l *leg) isRetrying() bool { return l.reply.stepResult == pending && l.wasTurnedAway.Load() }

func (s *legs) start(ctx context.Context, server catalog.Server, user string) {
	l := &leg{server: server, steps: make(chan authStep, 1), replies: s.replies, reply: reply{stepResult: pending}}
	l.ctx, l.drop = context.WithCancel(ctx)
	s.list = append(s.list, l)
	go l.run(s.acceptor, s.realClient, user)
}

// exchange sends a login step to all servers and waits for their replies. It drops a server that replies much later than the
// fastest server, or that goes down before it replies.
func (s *legs) exchange(ctx context.Context, next authStep) {
	for _, l := range s.list {
		l.reply = reply{stepResult: pending}
		l.steps <- next
	}
	s.await(ctx, replyTimeout, s.hasReply)
	timeout := s.acceptor.service.LagLimit()
	// Servers delay the refusal of a wrong password. Wait longer; otherwise a quick success on the backup would cause the primary
	// to be dropped as slow, overruling its refusal.
	if primary := s.reply().stepResult; next.isSecret && (primary == pending || primary == refused) {
		timeout += refusalDelay
	}
	s.awaitUnlessDown(ctx, timeout, func() bool { return false })
	s.dropSilent(ctx)
}

// await receives replies until all legs have replied, isEnough is true, or limit has passed.
func (s *legs) await(ctx context.Context, limit time.Duration, isEnough func() bool) {
	ctx, cancel := wait.WithRunningTimeout(ctx, limit)
	defer cancel()
	for {
		_, changed := s.acceptor.service.Servers() // before isEnough, which may read the servers' states
		if s.replied() == len(s.list) || isEnough() {
			return
		}
		select {
		case <-changed:
		case r := <-s.replies:
			s.receive(r)
		case <-ctx.Done():
			return
		}
	}
}

func (s *legs) receive(r legReply) {
	if r.leg.ctx.Err() != nil { // it has been dropped
		return
	}
	r.leg.reply = r.reply
	if r.stepResult != lost {
		return
	}
	s.lastLost = r.reply
	s.hasMetBusy = s.hasMetBusy || errors.Is(r.err, errBusy)
	s.dropIf(func(l *leg) bool { return l == r.leg })
	if log := s.acceptor.service.Log(); isUnknownHostKey(r.err) {
		s.acceptor.warnings.Add(logsum.UnknownHostKeys, "server", r.leg.server.Name,
			"error", logsum.SampleValue(r.err.Error()), "remedy", "add its key to ssh.known_hosts")
	} else if hasNoCommonAlgorithm(r.err) {
		s.acceptor.warnings.Add(logsum.MissingAlgorithms, "server", r.leg.server.Name,
			"error", logsum.SampleValue(r.err.Error()), "remedy", "see ssh.legacy_algorithms")
	} else {
		log.Debug("server lost during a login", "server", r.leg.server.Name, "client", s.realClient.From, "error", r.err)
	}
}

// replied returns the number of legs that have replied to the last step.
func (s *legs) replied() (count int) {
	for _, l := range s.list {
		if l.reply.stepResult != pending {
			count++
		}
	}
	return count
}

func (s *legs) hasReply() bool { return s.replied() > 0 }

// dropSilent drops the legs that have not replied, or all legs if the client has disconnected.
func (s *legs) dropSilent(ctx context.Context) {
	s.dropIf(func(l *leg) bool { return l.reply.stepResult == pending || ctx.Err() != nil })
}

// dropDifferingBackup drops a backup whose reply differs from the primary's.
func (s *legs) dropDifferingBackup() {
	primary := s.reply()
	s.dropIf(func(l *leg) bool {
		if l.reply.agreesWith(primary) {
			return false
		}
		s.acceptor.warnings.Add(logsum.DifferentLogins, "server", l.server.Name, "client", logsum.SampleValue(s.realClient.From.String()))
		return true
	})
}

func (s *legs) dropAll() { s.dropIf(func(*leg) bool { return true }) }

func (s *legs) dropIf(condition func(*leg) bool) {
	s.list = slices.DeleteFunc(s.list, func(l *leg) bool {
		drops := condition(l)
		if drops {
			l.drop()
		}
		return drops
	})
}

// handOver passes the server connections of a successful login to the caller. The login's context no longer closes them.
func (s *legs) handOver() (handed []relay.Leg) {
	for _, l := range s.list {
		l.detach()
		handed = append(handed, relay.Leg{Peer: l.reply.peer, Server: l.server.ID})
	}
	s.list = nil
	return handed
}
