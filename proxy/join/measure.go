package join

import (
	"slices"
	"time"

	"sttcp/proxy/catalog"
	"sttcp/proxy/conn"
	"sttcp/proxy/protocol/session"
)

// measure gives the session the arrival time of a tap's bytes and the responding server, for the response metrics. Both come
// from the tap, because the daemon reads taps in batches, and its own clock would be late.
func (c *tracked) measure(t *conn.Tap) {
	if t.Time == 0 {
		return // an older data plane, from before an upgrade, reports neither time nor server
	}
	c.session.Measure(c.delay.arrivalOf(t), c.service.responsesOf(t.Server))
	if c.requests != nil {
		c.requests.Server = c.service.nameOf(t.Server)
	}
}

// delay remembers when held bytes of the client first arrived. A request may be held for a new leg, at a maxconn, or during a
// freeze, and the measured response time must include that wait.
type delay struct {
	since time.Duration // conn.Tap.Time of the first held bytes; 0: all held bytes have been forwarded
	end   uint32        // number after the last held byte
}

// arrivalOf returns when a tap's bytes first reached the gateway. It must be called for every tap.
func (d *delay) arrivalOf(t *conn.Tap) time.Duration {
	switch {
	case len(t.Data) == 0:
	case t.Kind == conn.TapHeld:
		d.extend(t)
	case t.Kind == conn.TapRequest && d.since != 0:
		return d.forward(t)
	}
	return t.Time
}

func (d *delay) extend(t *conn.Tap) {
	isNewHold := d.since == 0 || !conn.Before(t.Acked[session.Requests], d.end)
	if isNewHold {
		*d = delay{since: t.Time, end: t.End()}
	} else if conn.Before(d.end, t.End()) {
		d.end = t.End()
	}
}

// forward returns the original arrival time of bytes that are forwarded now. It resets d after the last held byte.
func (d *delay) forward(t *conn.Tap) time.Duration {
	arrival := t.Time
	if conn.Before(t.Seq, d.end) {
		arrival = d.since
	}
	if !conn.Before(t.End()+t.Skipped, d.end) {
		*d = delay{}
	}
	return arrival
}

// responsesOf returns the response counters of a server. If the ID belongs to a server's former address, it returns those of
// the current server with that name. The result is nil if the service is not HTTP, or a reload has removed the server.
func (s *service) responsesOf(id uint16) *session.ResponseCounts {
	if s.counters.Responses == nil {
		return nil
	}
	i := s.Find(id)
	if i < 0 {
		i = s.successorOf(id)
	}
	if i < 0 {
		return nil
	}
	return &s.counters.Responses[i]
}

// successorOf returns the index of the server that has the name of a former server, or -1.
func (s *service) successorOf(id uint16) int {
	for _, former := range s.Former {
		if former.ID == id {
			return slices.IndexFunc(s.Servers, func(server catalog.Server) bool { return server.Name == former.Name })
		}
	}
	return -1
}

// nameOf returns the name of a server, also if it was removed or has moved. It returns "" for an unknown ID.
func (s *service) nameOf(id uint16) string {
	if i := s.Find(id); i >= 0 {
		return s.Servers[i].Name
	}
	if i := slices.IndexFunc(s.Former, func(former catalog.Server) bool { return former.ID == id }); i >= 0 {
		return s.Former[i].Name
	}
	return ""
}
