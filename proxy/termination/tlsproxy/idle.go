package tlsproxy

import (
	"errors"
	"sync"
	"time"

	"sttcp/proxy/protocol"
	"sttcp/proxy/termination"
)

// errDismissed is returned by planeSide.read after the gateway has gracefully closed the stream to the client.
var errDismissed = errors.New("the gateway has closed the connection")

// idleTracker tracks the requests and responses of a connection, so that a planned handover or stop can close it while nothing
// is in flight. A request either passes before the close and receives its response, or reaches no server, so that the client
// may retry it (RFC 9112, 9.3.1).
type idleTracker struct {
	client *clientSide
	plane  *planeSide

	mu                sync.Mutex
	requests          protocol.RequestParser
	responses         protocol.ResponseParser
	forwardedRewriter *protocol.ForwardedRewriter // nil: requests pass unchanged
	isFramed          bool                        // see configs.Service.IsFramed
	awaits            bool                        // the most recent bytes came from the client
	passedAt          time.Time                   // when the last bytes passed
	exchanges         uint64                      // see termination.Exchange.Number
	quiet             time.Duration
	timer             *time.Timer // nil until the handover drain
	isClosed          bool
}

// clientStream is a stream to a client.
type clientStream interface {
	stream
	// dismiss closes the stream to the client gracefully, regardless of what the servers have done.
	dismiss() error
}

// clientSide and planeSide wrap the two streams of a connection, so that the idleTracker sees all their data.
type (
	clientSide struct {
		clientStream
		talk *idleTracker
	}
	planeSide struct {
		*socket
		talk *idleTracker
	}
)

func newIdleTracker(client clientStream, plane *socket, isFramed bool) *idleTracker {
	d := &idleTracker{isFramed: isFramed, passedAt: time.Now()}
	d.client = &clientSide{client, d}
	d.plane = &planeSide{plane, d}
	return d
}

// read discards what the client sends after the close.
func (s *clientSide) read() (*chunk, error) {
	for {
		c, err := s.clientStream.read()
		if err != nil || s.talk.passRequest(c) {
			return c, err
		}
		c.free()
	}
}

// read returns the servers' next bytes. Once the idleTracker has closed the connection, it ends the stream to the client instead.
func (s *planeSide) read() (*chunk, error) {
	c, err := s.socket.read()
	if s.talk.passResponse(c) {
		return c, err
	}
	if c != nil {
		c.free()
	}
	if s.talk.isRefusalDue() {
		return nil, s.talk.refuse()
	}
	_ = s.talk.client.dismiss() // it fails only if the client has disconnected
	return nil, errDismissed
}

// passRequest reports whether a chunk from the client may go to the servers. It may rewrite the chunk.
func (t *idleTracker) passRequest(c *chunk) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.isBetweenRequests() {
		t.exchanges++
	}
	t.readRequests(c)
	t.awaits = true
	t.passedAt = time.Now()
	return !t.isClosed && len(c.data) > 0
}

// passResponse tracks a chunk from the servers, and reports whether it may go to the client. c is nil after a read error. A
// pending handover drain takes effect before the client receives the end of the response, so that a busy client cannot keep the
// connection open with its next request.
func (t *idleTracker) passResponse(c *chunk) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.isClosed || c == nil {
		return !t.isClosed
	}
	for data := c.data; len(data) > 0; {
		n, _ := t.responses.Read(&t.requests, data)
		data = data[n:]
	}
	t.requests.Remove(t.responses.Count())
	t.awaits = false
	t.passedAt = time.Now()
	isDrainDue := t.timer != nil && t.hasAnsweredAll()
	if isDrainDue || t.isRefusalDue() {
		t.close()
	}
	return true
}

// dismiss makes the connection close as soon as nothing is in flight. See termination.Client.OnDrain.
func (t *idleTracker) dismiss(quiet time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.timer != nil || t.isClosed {
		return
	}
	t.quiet = quiet
	t.timer = time.AfterFunc(quiet-time.Since(t.passedAt), t.checkQuiet)
	if t.isIdle(quiet) {
		t.close()
	}
}

// checkQuiet runs on the handover drain's timer. It closes the connection if a long enough silence shows that nothing is in
// flight.
func (t *idleTracker) checkQuiet() {
	t.mu.Lock()
	defer t.mu.Unlock()
	left := t.quiet - time.Since(t.passedAt)
	switch {
	case t.isClosed:
	case t.isIdle(t.quiet):
		t.close()
	case left > 0:
		t.timer.Reset(left)
	default: // the connection can become idle only after more traffic
		t.timer.Reset(t.quiet)
	}
}

// latestExchange is the callback for termination.Client.ShowExchange.
func (t *idleTracker) latestExchange(quiet time.Duration) termination.Exchange {
	t.mu.Lock()
	defer t.mu.Unlock()
	return termination.Exchange{Number: t.exchanges, IsOver: t.isIdle(quiet)}
}

// isIdle reports whether nothing is in flight. If HTTP/1 framing does not show that, the connection must have been silent for
// quiet.
func (t *idleTracker) isIdle(quiet time.Duration) bool {
	if t.hasAnsweredAll() {
		return true
	}
	if time.Since(t.passedAt) < quiet {
		return false
	}
	isFramed := t.isFramed || t.responses.Upgraded()
	isUnused := t.isBetweenRequests()
	return isUnused || isFramed && !t.awaits
}

// hasAnsweredAll reports whether every HTTP/1 request has been answered. It requires at least one response, because clients
// retry a request only if it failed on a reused connection.
func (t *idleTracker) hasAnsweredAll() bool { return t.isBetweenRequests() && t.responses.Count() > 0 }

func (t *idleTracker) isBetweenRequests() bool {
	return t.requests.BetweenMessages() && t.responses.BetweenMessages() && t.requests.Count() == t.responses.Count()
}

// close wakes planeSide.read, which does the rest.
func (t *idleTracker) close() {
	t.isClosed = true
	_ = t.plane.tcp.SetReadDeadline(time.Unix(0, 1)) // it fails only if the socket is closed
}

// stop stops the timer after the relay has ended.
func (t *idleTracker) stop() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.isClosed = true
	if t.timer != nil {
		t.timer.Stop()
	}
}
