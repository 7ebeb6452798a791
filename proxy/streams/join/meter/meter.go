// Package meter measures the HTTP requests that the joiner follows, for the response metrics and the request log. It never
// affects a connection. The lock of package join guards all state here.
package meter

import (
	"slices"
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/support/requestlog"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// RequestMeter measures the requests of one connection.
type RequestMeter struct {
	Log       *RequestLogger // nil unless its requests are logged
	responses []session.ResponseCounts
	delay     holdDelay
}

// New returns the RequestMeter for a new connection. It counts into responses, which has an element for each server of an HTTP
// service, and is nil otherwise. log may be nil.
func New(service *catalog.Service, responses []session.ResponseCounts, log *requestlog.Log) RequestMeter {
	return RequestMeter{Log: newRequestLogger(log, service), responses: responses}
}

// Measure gives the session the arrival time of a tap's bytes and the responding server, for the response metrics. Both come
// from the tap, because the daemon reads taps in batches, and its own clock would be late.
func (m *RequestMeter) Measure(s *session.Session, service *catalog.Service, t *conn.Tap) {
	var slowBackup *session.ResponseCounts
	if id, exists := t.SlowBackup.ID(); exists {
		slowBackup = m.responsesOf(service, id)
	}
	s.Measure(m.delay.arrivalOf(t), m.responsesOf(service, t.Server), slowBackup)
	if m.Log != nil {
		m.Log.Server = service.NameOf(t.Server)
	}
}

// holdDelay remembers when held client bytes first arrived. A request may be held for a new leg, at a maxconn, or during a
// freeze, and the measured response time must include that wait.
type holdDelay struct {
	since time.Duration // conn.Tap.Time of the first held bytes; 0: all held bytes have been forwarded
	end   uint32        // sequence number after the last held byte
}

// arrivalOf returns when a tap's bytes first reached the gateway. It must be called for every tap.
func (d *holdDelay) arrivalOf(t *conn.Tap) time.Duration {
	switch {
	case len(t.Data) == 0:
	case t.Kind == conn.TapHeld:
		d.extend(t)
	case t.Kind == conn.TapRequest && d.since != 0:
		return d.forward(t)
	}
	return t.Time
}

func (d *holdDelay) extend(t *conn.Tap) {
	isNewHold := d.since == 0 || !conn.Before(t.Acked[session.Requests], d.end)
	if isNewHold {
		*d = holdDelay{since: t.Time, end: t.End()}
	} else if conn.Before(d.end, t.End()) {
		d.end = t.End()
	}
}

// forward returns the original arrival time of bytes that are forwarded now. It resets d after the last held byte.
func (d *holdDelay) forward(t *conn.Tap) time.Duration {
	arrival := t.Time
	if conn.Before(t.Seq, d.end) {
		arrival = d.since
	}
	if !conn.Before(t.End()+t.Skipped, d.end) {
		*d = holdDelay{}
	}
	return arrival
}

// responsesOf returns the response counters of a server. If the ID belongs to a server's previous address, it returns those of
// the current server with that name. The result is nil if the service is not HTTP, or a reload has removed the server.
func (m *RequestMeter) responsesOf(s *catalog.Service, id uint16) *session.ResponseCounts {
	if m.responses == nil {
		return nil
	}
	i := s.Find(id)
	if i < 0 {
		i = successorOf(s, id)
	}
	if i < 0 {
		return nil
	}
	return &m.responses[i]
}

// successorOf returns the index of the server that has the name of a removed server, or -1.
func successorOf(s *catalog.Service, id uint16) int {
	for _, prev := range s.RemovedServers {
		if prev.ID == id {
			return slices.IndexFunc(s.Servers, func(server catalog.Server) bool { return server.Name == prev.Name })
		}
	}
	return -1
}
