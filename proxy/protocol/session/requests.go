package session

import (
	"bytes"
	"slices"
	"strings"
	"time"

	"sttcp/proxy/support/requestlog"
)

// RequestTracker pairs the HTTP requests of a session with their responses, for the request log. It is not included in checkpoints.
type RequestTracker struct {
	// Server names the server that sent the bytes that the session reads next. The caller sets it when it calls Measure.
	Server string
	// Done is called once per request, with the service and client fields unset. It must not retain the line.
	Done func(*requestlog.Line)

	open      []openRequest // oldest first
	start     []byte        // the beginning of the newest request line, up to the query
	isInStart bool          // the next bytes still belong to start
}

// openRequest is a request whose response has not ended.
type openRequest struct {
	requestlog.Line
	requestArrival // its time is 0 if the tracker missed the request
}

// openRequestSize is the size of the struct openRequest in bytes.
const openRequestSize = 152

// TrackRequests makes an HTTP session report its requests to t, unless t is nil.
func (s *Session) TrackRequests(t *RequestTracker) { s.tracker = t }

// HasOpen reports whether any request has not yet been passed to Done.
func (t *RequestTracker) HasOpen() bool { return len(t.open) > 0 }

// RecordRetry records that the gateway retried the open requests.
func (t *RequestTracker) RecordRetry() {
	for i := range t.open {
		t.open[i].WasRetried = true
	}
}

// trackRequest collects the method and the path from the client's bytes that the framer is about to read.
func (f *httpFramer) trackRequest(s *Session, data []byte) {
	t := s.tracker
	if t == nil || !f.requests.InRequestLine() {
		return
	}
	if f.requests.BetweenMessages() {
		t.start = t.start[:0]
		t.isInStart = true
	}
	if !t.isInStart {
		return
	}
	if len(t.start) == 0 {
		data = bytes.TrimLeft(data, "\r\n")
	}
	data = data[:min(len(data), requestlog.MaxPath-len(t.start))]
	if end := bytes.IndexAny(data, "?#;\r\n"); end >= 0 { // a session ID may follow a semicolon
		data = data[:end]
		t.isInStart = false
	}
	t.start = append(t.start, data...)
}

// addRequest records a request whose head is complete, unless the pipeline is too long.
func (t *RequestTracker) addRequest(a requestArrival) {
	if len(t.open) >= maxOpen {
		return
	}
	method, rest, _ := strings.Cut(string(t.start), " ")
	target, _, _ := strings.Cut(rest, " ")
	line := requestlog.Line{Server: t.Server, Method: method, Path: pathOf(target), FirstByte: requestlog.Unknown}
	t.open = append(t.open, openRequest{line, a})
}

// pathOf removes the scheme and the authority from a request's target, because the authority may contain a password.
func pathOf(target string) string {
	if strings.HasPrefix(target, "/") || target == "*" {
		return target
	}
	_, rest, _ := strings.Cut(target, "://")
	if slash := strings.IndexByte(rest, '/'); slash >= 0 {
		return rest[slash:]
	}
	return ""
}

// trackResponse records that the framer just read n bytes of the response to the given request.
func (f *httpFramer) trackResponse(s *Session, request, n int) {
	t := s.tracker
	if t == nil || request >= f.requests.Count() {
		return
	}
	if len(t.open) == 0 || t.open[0].request != request {
		t.open = slices.Insert(t.open, 0, openRequest{request: request})
	}
	r := &t.open[0]
	if r.Bytes > 0 && r.Server != t.Server {
		r.WasResumed = true
	}
	r.Server = t.Server
	r.Bytes += int64(n)
	hasEnded := f.responses.Count() > request || f.responses.Upgraded()
	if r.Status == 0 && (hasEnded || f.responses.InBody()) {
		r.Status = f.responses.Status()
		r.FirstByte = max(s.now-r.at, 0)
	}
	if hasEnded {
		t.finishOldest(requestlog.Complete, s.now)
	}
}

// finishOldest reports the oldest open request. now is 0 if the time of its end is unknown.
func (t *RequestTracker) finishOldest(outcome requestlog.Outcome, now time.Duration) {
	r := &t.open[0]
	r.Outcome = outcome
	r.LastByte = max(now-r.at, 0)
	if r.at == 0 {
		r.FirstByte = requestlog.Unknown
	}
	if r.at == 0 || now == 0 {
		r.Bytes = requestlog.Unknown
		r.LastByte = requestlog.Unknown
	}
	t.Done(&r.Line)
	t.open = slices.Delete(t.open, 0, 1)
}

func (t *RequestTracker) finishAll(outcome requestlog.Outcome, now time.Duration) {
	for t.HasOpen() {
		t.finishOldest(outcome, now)
	}
}

// EndRequests reports the requests that are open at the end of the connection. now is on the clock of Measure. unseen is the
// number of bytes sent to the client beyond those that the session has parsed. The session must have a tracker.
func (s *Session) EndRequests(now time.Duration, unseen int) {
	t := s.tracker
	if !t.HasOpen() {
		return
	}
	t.open[0].Bytes += int64(unseen)
	switch {
	case s.EndsWithClose():
		t.finishOldest(requestlog.UntilClose, now)
	case unseen > 0 && unseen >= s.Opaque(Responses): // the daemon missed bytes that may have completed the responses
		t.finishAll(requestlog.Unfollowed, 0)
	}
	t.finishAll(requestlog.Incomplete, now)
}

// size returns the tracker's memory use in bytes. t may be nil.
func (t *RequestTracker) size() int {
	if t == nil {
		return 0
	}
	return cap(t.start) + cap(t.open)*openRequestSize + len(t.open)*cap(t.start)
}
