package join

import (
	"slices"
	"time"

	"sttcp/proxy/catalog"
	"sttcp/proxy/conn"
	"sttcp/proxy/protocol/session"
)

// measure tells the session when a tap's bytes have reached the gateway, and which server responds. Both come from the data plane,
// because the daemon reads the taps in batches.
func (c *tracked) measure(t *conn.Tap) {
	if t.Time == 0 {
		return // the data plane from before an upgrade has reported neither
	}
	c.session.Measure(c.delay.arrivalOf(t), c.service.responsesOf(t.Server))
}

// delay describes the client's bytes that the data plane has held. A request may wait there for a new leg, for a place at a
// maxconn, or for the end of a freeze, and its client feels that time too.
type delay struct {
	since time.Duration // conn.Tap.Time of the first held bytes; 0: all held bytes have been forwarded
	end   uint32        // number after the last held byte
}

// arrivalOf returns when a tap's bytes have first reached the gateway. It must get each tap.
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

// forward returns the arrival of bytes that a server gets now, and ends the delay after the last held byte.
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

// responsesOf returns the counts of the server with an ID. A former address counts for the server with the same name. The result
// is nil if the service does not speak HTTP, or a reload has removed the server.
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
