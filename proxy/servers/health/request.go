package health

import (
	"context"
	"time"

	"sttcp/proxy/support/wait"
)

// This file decides which checks send the request. With Config.RequestInterval, most checks of a healthy server are only TCP
// handshakes, which detect a dead machine early and put no load on the server's program.

// checkOnce runs a server's next check.
func (c *Checker) checkOnce(server int, isRegular bool) (r Result) {
	if c.cfg.getsOnlyHandshake != nil && c.cfg.getsOnlyHandshake(server) {
		r = c.shakeHands(c.ctx, server)
		r.IsRegular = isRegular
		return r
	}
	if c.cfg.RequestInterval == 0 && !c.cfg.ContinuesHandshakes {
		return c.ask(c.ctx, server, isRegular)
	}
	t := c.targets[server]
	if isRegular && !c.isRequestDue(t) {
		r = c.shakeHands(c.ctx, server)
	} else {
		t.askedAt = time.Now()
		r = c.askWhileReachable(server, isRegular)
	}
	switch {
	case r.Err != nil:
		t.answers.Store(0)
	case r.Answered && isRegular:
		t.answers.Add(1)
	}
	return r
}

// isRequestDue reports whether a regular check must send the request, instead of only connecting. After a failure, every
// check sends it until the server is up again. Otherwise successful handshakes would reset the count of failures, and mark a
// reverse proxy up although its application is dead.
func (c *Checker) isRequestDue(t *target) bool {
	isInDoubt := t.answers.Load() < int64(c.cfg.Rise)
	return isInDoubt || time.Since(t.askedAt) >= c.cfg.RequestInterval
}

// ask runs the whole check.
func (c *Checker) ask(ctx context.Context, server int, isRegular bool) Result {
	r := Result{Server: server, Began: time.Now(), IsRegular: isRegular}
	r.Captured, r.Err = c.check(ctx, server)
	r.Answered = r.Err == nil && c.cfg.needsResponse()
	return r
}

// shakeHands runs a regular check that is only a TCP handshake.
func (c *Checker) shakeHands(ctx context.Context, server int) Result {
	r := Result{Server: server, Began: time.Now(), IsRegular: true}
	r.Err = c.connect(ctx, server)
	return r
}

// askWhileReachable is like ask, but keeps running TCP checks while it waits for the response. If a TCP check fails, that is
// the result. This detects an unreachable server without waiting for the request's long timeout.
func (c *Checker) askWhileReachable(server int, isRegular bool) Result {
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	asked := make(chan Result, 1)
	c.running.Go(func() {
		asked <- c.ask(ctx, server, isRegular)
		cancel()
	})
	for wait.Sleep(ctx, c.cfg.Interval) {
		if r := c.shakeHands(ctx, server); r.Err != nil && ctx.Err() == nil {
			return r
		}
	}
	return <-asked
}
