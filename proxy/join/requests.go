package join

import (
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/proxy/conn"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/requestlog"
)

// maxWaitingLines limits the lines of a connection that wait for its client's address.
const maxWaitingLines = 1024

// requestLogger passes the HTTP requests of one connection to the request log.
//
// A tap lacks the client's address, and a short connection has often left the connection table before the daemon reads its
// first tap. Its lines then wait for the event of its end, which has the address.
type requestLogger struct {
	session.RequestTracker
	log             *requestlog.Log
	service, client string
	waiting         []requestlog.Line
}

// newRequestLogger returns nil unless the requests of a service are logged.
func newRequestLogger(log *requestlog.Log, s *service) *requestLogger {
	if log == nil || s.Config.Session.Framing != configs.FramingHTTP {
		return nil
	}
	r := &requestLogger{log: log, service: s.Name}
	r.Done = r.add
	return r
}

func (r *requestLogger) add(line *requestlog.Line) {
	line.Service = r.service
	line.Client = r.client
	if r.client == "" && len(r.waiting) < maxWaitingLines {
		r.waiting = append(r.waiting, *line)
		return
	}
	r.log.Add(line)
}

// The following methods do nothing if r is nil.

func (r *requestLogger) follow(s *session.Session) {
	if r != nil {
		s.TrackRequests(&r.RequestTracker)
	}
}

func (r *requestLogger) setClient(client netip.AddrPort) {
	if r != nil && r.client == "" && client.IsValid() {
		r.client = client.String()
		r.flush()
	}
}

func (r *requestLogger) flush() {
	if r == nil {
		return
	}
	for _, line := range r.waiting {
		line.Client = r.client
		r.log.Add(&line)
	}
	r.waiting = nil
}

// needsEndEvent reports whether some lines are incomplete without a call of EndRequests.
func (r *requestLogger) needsEndEvent() bool { return r != nil && (r.client == "" || r.HasOpen()) }

// size returns the most memory that the waiting lines can take, in bytes.
func (r *requestLogger) size() int {
	if r == nil {
		return 0
	}
	return cap(r.waiting) * requestlog.MaxPath
}

// EndRequests logs the remaining requests of a connection that has ended. Call it before Ended.
func (j *Joiner) EndRequests(ended *conn.Ended) {
	if j.config.Requests == nil {
		return
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	c := j.find(ended.ID)
	if c == nil || c.requests == nil {
		return
	}
	c.requests.setClient(ended.Client)
	if c.requests.HasOpen() {
		sentEnd := c.first[session.Responses] + uint32(ended.ToClient)
		unseen := int32(sentEnd - c.streams[session.Responses].next) // the data plane does not copy bodies
		c.session.EndRequests(tapTimeOf(ended.At), max(int(unseen), 0))
	}
}

// tapTimeOf converts a time to the clock of conn.Tap.Time.
func tapTimeOf(t time.Time) time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // this clock always exists
	return time.Duration(now.Nano()) - time.Since(t)
}
