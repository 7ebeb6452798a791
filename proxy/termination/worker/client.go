package worker

import (
	"container/list"
	"context"
	"net"
	"syscall"
	"time"

	"sttcp/proxy/support/panics"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/control"
	"sttcp/proxy/types/conn"
)

// clientStage is the progress of a client's connection. It only increases.
type clientStage uint8

const (
	inHandshake clientStage = iota
	inLogin                 // with TLS: waiting for a server
	admitted
	aborted // the worker is resetting the connection
	ended   // its goroutine has nothing left to do
)

// client is a termination.Client.
type client struct {
	// These fields do not change after newClient.
	worker  *worker
	service *service
	conn    *net.TCPConn
	serial  uint32
	shard   uint8
	began   time.Time
	ctx     context.Context // ends when the worker aborts the connection
	cancel  context.CancelFunc

	// worker.mu guards the other fields.
	realClient  conn.RealClient // only the client's goroutine writes it, before the Handler runs
	stage       clientStage
	clientNet   *clientGroup              // in the limiter, while it is pending or in a late handshake
	place       *list.Element             // its element in clientNet.clients
	dismiss     func(quiet time.Duration) // may be nil
	timer       *time.Timer               // the timeout of the current stage
	describe    termination.DescribeFunc  // nil unless the worker lists the connection
	isInPlane   bool                      // the data plane's table shows the connection, and the data plane reports its end
	isEncrypted bool                      // a late handshake has begun
	abortedBy   conn.EndReason            // in stage aborted

	lateHandshake  *time.Timer                                    // the timeout of a late handshake; nil otherwise
	latestExchange func(quiet time.Duration) termination.Exchange // may be nil
}

func (c *client) isPending() bool { return c.stage < admitted }

func (c *client) isInHandshake() bool { return c.stage == inHandshake || c.lateHandshake != nil }

// Conn implements termination.Client.
func (c *client) Conn() *net.TCPConn { return c.conn }

// RealClient implements termination.Client.
func (c *client) RealClient() conn.RealClient { return c.realClient }

// EndHandshake implements termination.Client.
func (c *client) EndHandshake() {
	w := c.worker
	w.mu.Lock()
	defer w.mu.Unlock()
	if c.stage == inHandshake {
		w.advance(c, inLogin)
		c.limit(w.limits.LoginTimeout, conn.EndLoginTimeout)
	}
}

// BeginLateHandshake implements termination.Client. During the handshake, an admitted client returns to the limiter, so that it
// counts towards max_handshakes and takes turns with the other clients of its client network.
func (c *client) BeginLateHandshake() (end func()) {
	w := c.worker
	w.mu.Lock()
	defer w.mu.Unlock()
	if c.isInHandshake() || c.stage >= aborted {
		return c.ReleaseProcessor
	}
	c.isEncrypted = true
	var timer *time.Timer
	timer = time.AfterFunc(w.limits.HandshakeTimeout, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if c.lateHandshake == timer {
			w.abort(c, conn.EndHandshakeTimeout)
		}
	})
	c.lateHandshake = timer
	if !c.isPending() {
		w.pending.add(c)
	}
	w.limitHandshakes()
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.endLateHandshake(c)
	}
}

// endLateHandshake releases a client from the limits of its late handshake, if it is in one. The caller holds mu.
func (w *worker) endLateHandshake(c *client) {
	if c.lateHandshake == nil {
		return
	}
	c.lateHandshake.Stop()
	c.lateHandshake = nil
	w.handshakeLimiter.leave(c)
	if !c.isPending() {
		w.pending.remove(c)
	}
}

// Admit implements termination.Client.
func (c *client) Admit(describe termination.DescribeFunc) {
	w := c.worker
	w.mu.Lock()
	defer w.mu.Unlock()
	if !c.isPending() {
		return
	}
	w.advance(c, admitted)
	c.describe = describe
	c.isInPlane = describe == nil
	if c.isInPlane {
		return
	}
	c.service.counts.admitted++
	if c.service.IdleTimeout > 0 {
		c.timer = time.AfterFunc(c.service.IdleTimeout, c.checkIdle)
	}
}

// OnDrain implements termination.Client.
func (c *client) OnDrain(dismiss func(quiet time.Duration)) {
	c.worker.mu.Lock()
	defer c.worker.mu.Unlock()
	c.dismiss = dismiss
	c.worker.drainIfDue(c)
}

// ShowExchange implements termination.Client.
func (c *client) ShowExchange(latest func(quiet time.Duration) termination.Exchange) {
	c.worker.mu.Lock()
	defer c.worker.mu.Unlock()
	c.latestExchange = latest
}

// If the protocol does not show whether a request is in flight, a connection is considered idle after this much silence. The
// time is shorter at a handover, which will soon end the connection anyway.
const (
	quietAtHandover = time.Second
	quietAtStop     = 10 * time.Second
)

// drainIfDue asks the Handler to close the connection between requests, if a planned handover or a stop is imminent. The caller
// holds mu.
func (w *worker) drainIfDue(c *client) {
	switch {
	case c.dismiss == nil:
	case c.service.settings().IsLeaving(c.shard):
		c.dismiss(quietAtHandover)
	case w.phase == control.Phase_STOPPING:
		c.dismiss(quietAtStop)
	}
}

// advance is the only writer of a client's stage. It stops the previous stage's timeout. The caller holds mu.
func (w *worker) advance(c *client, next clientStage) {
	w.endLateHandshake(c)
	if c.stage == inHandshake {
		w.handshakeLimiter.leave(c)
	}
	if c.isPending() && next >= admitted {
		w.pending.remove(c)
	}
	if c.stage < aborted && next >= aborted {
		w.count(c, -1)
	}
	c.timer.Stop()
	c.stage = next
}

// abort disconnects a client, unless it has already been aborted or has ended. It does not block. The caller holds mu.
func (w *worker) abort(c *client, why conn.EndReason) {
	if c.stage >= aborted {
		return
	}
	if !c.sendClosingReply(why) {
		_ = c.conn.SetLinger(0) // now, because the Handler may close the socket when its context ends
	}
	c.cancel() // before advance wakes a handshake that waits for a processor
	w.advance(c, aborted)
	c.abortedBy = why
	go c.conn.Close() // Close blocks until pending reads and writes return
}

// sendClosingReply tells the client why its connection is ending, if the protocol allows it, and reports whether it did. It
// does not block. The caller holds mu.
func (c *client) sendClosingReply(why conn.EndReason) (isSent bool) {
	handler, isPolite := c.service.handler.(gracefulCloser)
	if !isPolite || c.isEncrypted || handler.ClosingReply(why) == "" {
		return false
	}
	if raw, err := c.conn.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // it fails only if the socket is closed
			_, err := syscall.Write(int(fd), []byte(handler.ClosingReply(why)))
			isSent = err == nil
		})
	}
	return isSent
}

// limit aborts the client if it is still in its current stage after the given time. The caller holds mu.
func (c *client) limit(after time.Duration, why conn.EndReason) {
	limited := c.stage
	c.timer = time.AfterFunc(after, func() {
		c.worker.mu.Lock()
		defer c.worker.mu.Unlock()
		if c.stage == limited {
			c.worker.abort(c, why)
		}
	})
}

// checkIdle aborts a listed connection after idle_timeout, or rearms the timer for the earliest time at which the timeout could
// expire.
func (c *client) checkIdle() {
	left := c.service.IdleTimeout - time.Duration(c.connection(c.describe).IdleNanos)
	c.worker.mu.Lock()
	defer c.worker.mu.Unlock()
	if left <= 0 {
		c.worker.abort(c, conn.EndIdleTimeout)
	} else if c.stage == admitted {
		c.timer.Reset(left)
	}
}

// After the first keep-alive, the interval and count are the Linux defaults (tcp(7)).
const (
	longestSilence = 32767 * time.Second // the maximum that TCP_KEEPIDLE accepts
	probeEvery     = 75 * time.Second
	probes         = 9
)

// serve runs in the client's goroutine.
func (c *client) serve() {
	defer c.cancel()
	idle := min(c.service.KeepAlive, longestSilence)
	// It fails only if the socket is closed, which the Handler will notice.
	_ = c.conn.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: idle, Interval: min(idle, probeEvery), Count: probes})
	var end termination.CloseReason
	if c.ctx.Err() == nil {
		c.contain(func() { end = c.handle() })
	}
	_ = c.conn.Close()
	c.finish(end)
}

// handle passes the client to the Handler, unless a required PROXY header is missing or invalid, or the service refuses the client.
func (c *client) handle() termination.CloseReason {
	if len(c.service.Balancers) > 0 {
		if err := c.meetBalancer(); err != nil {
			termination.Reset(c.conn)
			return termination.CloseReason{Reason: conn.EndHandshakeFailed, Detail: err.Error()}
		}
	}
	if why, isRefused := c.service.refusal(c.realClient); isRefused {
		termination.Reset(c.conn)
		return termination.CloseReason{Reason: why}
	}
	return c.service.handler.Serve(c.ctx, c)
}

// contain calls f. If f panics, it aborts the client.
func (c *client) contain(f func()) {
	defer panics.Contain(func() {
		c.worker.mu.Lock()
		defer c.worker.mu.Unlock()
		c.worker.abort(c, conn.EndInternalError)
	})
	f()
}

// finish removes the client and reports its end unless the data plane does.
func (c *client) finish(end termination.CloseReason) {
	w := c.worker
	w.mu.Lock()
	describe, isInPlane := c.describe, c.isInPlane
	w.mu.Unlock()
	last := c.connection(describe)

	w.mu.Lock()
	defer w.mu.Unlock()
	if c.stage == aborted {
		end = termination.CloseReason{Reason: c.abortedBy}
	}
	report := &control.Ended{Connection: last, UnixNanos: time.Now().UnixNano(), End: end.Reason.String(), Detail: clean(end.Detail)}
	w.advance(c, ended)
	delete(w.clients, c.serial)
	c.service.counts.fromClient += last.FromClient
	c.service.counts.toClient += last.ToClient
	if !isInPlane && !c.isEndOfCheck(end) {
		w.outbox.add(&control.Event{Kind: &control.Event_Ended{Ended: report}})
	}
}

// connection returns the state of the client's connection. describe may be nil. It is the Handler's code, so the caller
// must not hold mu.
func (c *client) connection(describe termination.DescribeFunc) *control.Connection {
	var state conn.Conn
	if describe != nil {
		c.contain(func() { state, _ = describe() })
	}
	out := &control.Connection{
		Serial: c.serial, Service: c.service.Key, Client: c.realClient.From.String(), Destination: c.realClient.Destination().String(),
		Primary: uint32(state.Primary), Differs: state.Differs, IsWriting: state.Unanswered, Failovers: uint32(state.Changes),
		LagNanos: int64(state.Unproven), AgeNanos: int64(time.Since(c.began)), IdleNanos: int64(state.Idle),
		FromClient: state.FromClient, ToClient: state.ToClient,
	}
	for _, leg := range state.Legs {
		out.Legs = append(out.Legs, &control.Leg{Server: uint32(leg.Server), Up: leg.Up})
	}
	return out
}
