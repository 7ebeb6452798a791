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

// dialogue tracks the requests and responses of a connection, so that a planned handover or stop can close it while nothing
// is in flight. A request either passes before the close and gets its response, or reaches no server, so that the client may
// retry it (RFC 9112, 9.3.1).
type dialogue struct {
	client *clientSide
	plane  *planeSide

	mu        sync.Mutex
	requests  protocol.Requests
	responses protocol.Responses
	forwarder *protocol.Forwarder // nil: requests pass unchanged
	isFramed  bool                // see configs.Service.IsFramed
	awaits    bool                // the client has sent the last bytes
	passedAt  time.Time           // when the last bytes have passed
	exchanges uint64              // see termination.Exchange.Number
	quiet     time.Duration
	timer     *time.Timer // nil until the dismissal
	isClosed  bool
}

// clientStream is a stream to a client.
type clientStream interface {
	stream
	// dismiss ends the stream to the client in order, whatever the servers have done.
	dismiss() error
}

// clientSide and planeSide are the streams of a dialogue.
type (
	clientSide struct {
		clientStream
		talk *dialogue
	}
	planeSide struct {
		*socket
		talk *dialogue
	}
)

func newDialogue(client clientStream, plane *socket, isFramed bool) *dialogue {
	d := &dialogue{isFramed: isFramed, passedAt: time.Now()}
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

// read returns the servers' next bytes. Once the dialogue is closed, it ends the stream to the client instead.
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
	_ = s.talk.client.dismiss() // it fails only if the client has gone
	return nil, errDismissed
}

// passRequest reports whether a chunk of the client may go to the servers. It may rewrite the chunk.
func (d *dialogue) passRequest(c *chunk) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.isBetweenRequests() {
		d.exchanges++
	}
	d.readRequests(c)
	d.awaits = true
	d.passedAt = time.Now()
	return !d.isClosed && len(c.data) > 0
}

// passResponse tracks a chunk from the servers, and reports whether it may go to the client. c is nil after a read error. A
// pending dismissal takes effect before the client gets the end of the response, so that a busy client cannot keep the
// connection open with its next request.
func (d *dialogue) passResponse(c *chunk) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.isClosed || c == nil {
		return !d.isClosed
	}
	for data := c.data; len(data) > 0; {
		n, _ := d.responses.Read(&d.requests, data)
		data = data[n:]
	}
	d.requests.Remove(d.responses.Count())
	d.awaits = false
	d.passedAt = time.Now()
	isDismissalDue := d.timer != nil && d.hasAnsweredAll()
	if isDismissalDue || d.isRefusalDue() {
		d.close()
	}
	return true
}

// dismiss makes the connection close as soon as nothing is in flight. See termination.Client.OnDismissal.
func (d *dialogue) dismiss(quiet time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timer != nil || d.isClosed {
		return
	}
	d.quiet = quiet
	d.timer = time.AfterFunc(quiet-time.Since(d.passedAt), d.checkQuiet)
	if d.rests(quiet) {
		d.close()
	}
}

// checkQuiet runs on the dismissal's timer. It closes the connection if a long enough silence shows that nothing is in
// flight.
func (d *dialogue) checkQuiet() {
	d.mu.Lock()
	defer d.mu.Unlock()
	left := d.quiet - time.Since(d.passedAt)
	switch {
	case d.isClosed:
	case d.rests(d.quiet):
		d.close()
	case left > 0:
		d.timer.Reset(left)
	default: // the connection can rest only after further bytes
		d.timer.Reset(d.quiet)
	}
}

// latestExchange serves termination.Client.ShowExchange.
func (d *dialogue) latestExchange(quiet time.Duration) termination.Exchange {
	d.mu.Lock()
	defer d.mu.Unlock()
	return termination.Exchange{Number: d.exchanges, IsOver: d.rests(quiet)}
}

// rests reports whether nothing is in flight. If HTTP/1 framing does not show that, the connection must have been silent for
// quiet.
func (d *dialogue) rests(quiet time.Duration) bool {
	if d.hasAnsweredAll() {
		return true
	}
	if time.Since(d.passedAt) < quiet {
		return false
	}
	isFramed := d.isFramed || d.responses.Upgraded()
	isUnused := d.isBetweenRequests()
	return isUnused || isFramed && !d.awaits
}

// hasAnsweredAll reports whether every HTTP/1 request has got its response. It requires at least one response, because
// clients retry a request only if it has failed on a reused connection.
func (d *dialogue) hasAnsweredAll() bool { return d.isBetweenRequests() && d.responses.Count() > 0 }

func (d *dialogue) isBetweenRequests() bool {
	return d.requests.BetweenMessages() && d.responses.BetweenMessages() && d.requests.Count() == d.responses.Count()
}

// close wakes planeSide.read, which does the rest.
func (d *dialogue) close() {
	d.isClosed = true
	_ = d.plane.tcp.SetReadDeadline(time.Unix(0, 1)) // it fails only if the socket is closed
}

// stop ends the timer, after the relay.
func (d *dialogue) stop() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.isClosed = true
	if d.timer != nil {
		d.timer.Stop()
	}
}
