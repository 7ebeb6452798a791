package meter

import (
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/streams/join/follow"
	"sttcp/proxy/support/requestlog"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// maxWaitingLines limits how many log lines a connection buffers until its client's address is known.
const maxWaitingLines = 1024

// RequestLogger passes the HTTP requests of one connection to the request log. Its own exported methods are no-ops on a nil
// receiver.
//
// A tap does not include the client's address, and a short connection has often left the connection table before the daemon
// reads its first tap. Its lines then wait for the connection's end event, which includes the address.
type RequestLogger struct {
	session.RequestTracker
	log             *requestlog.Log
	service, client string
	waiting         []requestlog.Line
}

// newRequestLogger returns nil unless the requests of a service are logged.
func newRequestLogger(log *requestlog.Log, s *catalog.Service) *RequestLogger {
	if log == nil || s.Config.Session.Framing != configs.FramingHTTP {
		return nil
	}
	r := &RequestLogger{log: log, service: s.Name}
	r.Done = r.add
	return r
}

func (r *RequestLogger) add(line *requestlog.Line) {
	line.Service = r.service
	line.Client = r.client
	if r.client == "" && len(r.waiting) < maxWaitingLines {
		r.waiting = append(r.waiting, *line)
		return
	}
	r.log.Add(line)
}

// Follow makes a session report its requests to the logger.
func (r *RequestLogger) Follow(s *session.Session) {
	if r != nil {
		s.TrackRequests(&r.RequestTracker)
	}
}

// RecordRetry records that the open requests were retried on another server.
func (r *RequestLogger) RecordRetry() {
	if r != nil {
		r.RequestTracker.RecordRetry()
	}
}

// SetClient records the client's address and logs the lines that were waiting for it.
func (r *RequestLogger) SetClient(client netip.AddrPort) {
	if r != nil && r.client == "" && client.IsValid() {
		r.client = client.String()
		r.Flush()
	}
}

// Flush logs the waiting lines, even if the client's address is still unknown.
func (r *RequestLogger) Flush() {
	if r == nil {
		return
	}
	for _, line := range r.waiting {
		line.Client = r.client
		r.log.Add(&line)
	}
	r.waiting = nil
}

// NeedsEndEvent reports whether some lines are incomplete until EndRequests is called.
func (r *RequestLogger) NeedsEndEvent() bool { return r != nil && (r.client == "" || r.HasOpen()) }

// Size returns an upper bound on the memory used by the waiting lines, in bytes.
func (r *RequestLogger) Size() int {
	if r == nil {
		return 0
	}
	return cap(r.waiting) * requestlog.MaxPath
}

// EndRequests logs the remaining requests of a connection that has ended.
func (r *RequestLogger) EndRequests(c *follow.Conn, finalState *conn.FinalState) {
	if r == nil {
		return
	}
	r.SetClient(finalState.Client)
	if r.HasOpen() {
		sentEnd := c.First[session.Responses] + uint32(finalState.ToClient)
		unseen := int32(sentEnd - c.Streams[session.Responses].Next) // the data plane does not copy bodies
		c.Session.EndRequests(tapTimeOf(finalState.At), max(int(unseen), 0))
	}
}

// tapTimeOf converts a time to the clock of conn.Tap.Time.
func tapTimeOf(t time.Time) time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // this clock always exists
	return time.Duration(now.Nano()) - time.Since(t)
}
