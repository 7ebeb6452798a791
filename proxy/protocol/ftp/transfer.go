package ftp

import (
	"bytes"
	"maps"
	"slices"
	"time"

	"sttcp/proxy/conn"
)

// sweepEvery is how often the Rewriter forgets transfers. It keeps each one for at least this long after its
// session has moved on, because the data connection may end later.
const sweepEvery = time.Minute

// noLeg is used instead of a leg's index if there is no such leg.
const noLeg = -1

// outcome is what a server has said about a transfer on the control connection.
type outcome uint8

const (
	pending   outcome = iota
	confirmed         // the server has sent 226
	refuted           // the server has reported an error that the other one has not
)

// transfer correlates a data connection with the replies about it on the control connection. The events can arrive in any
// order.
type transfer struct {
	control  conn.ID
	service  uint16
	servers  [2]uint16 // of the control connection's legs
	joins    uint8     // of the control connection, see conn.Packet
	outcomes [2]outcome
	source   int  // the only leg whose bytes the client has downloaded, or noLeg
	isUpload bool // the client has sent data
	reported bool // Rewriter.missed has been called
	isOld    bool // the session had moved on at the last sweep
}

// NoteData records the state of a data connection. Call it when the responses differ, when a leg is lost, and when the
// connection has ended. It ignores other connections.
func (r *Rewriter) NoteData(c conn.Conn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	t := r.transfers[conn.DataConnection{Client: c.Client.Addr(), Destination: c.Destination.Addr(), Port: c.Destination.Port()}]
	if t == nil || len(c.Legs) == 0 {
		return
	}
	t.isUpload = c.HasAsked
	t.source = noLeg
	hasLostLeg := len(c.Legs) == 1 || slices.ContainsFunc(c.Legs, func(l conn.Leg) bool { return l.Lost != 0 })
	if !t.isUpload && (c.Differs || hasLostLeg) {
		t.source = slices.Index(t.servers[:], c.Legs[c.Primary].Server)
	}
	r.reportMissed(t)
}

// beginTransfer records the data connection that a control connection's next transfer uses.
func (r *Rewriter) beginTransfer(p *conn.Packet, data conn.DataConnection) {
	t := &transfer{control: p.ID, service: p.Service, servers: p.Servers, joins: p.Joins, source: noLeg}
	r.transfers[data] = t
	r.latest[p.ID] = t
}

// noteReply records a reply that ends a transfer. An error counts here only after the other server's 226;
// an earlier one counts when its server loses the leg.
func (r *Rewriter) noteReply(p *conn.Packet) {
	switch t := r.latest[p.ID]; {
	case t == nil:
	case endsTransfer(p.Payload):
		r.setOutcome(p.ID, p.From, confirmed)
	case isError(p.Payload) && t.outcomes[1-p.From] == confirmed:
		r.setOutcome(p.ID, p.From, refuted)
	}
}

// setOutcome records a server's first outcome of a control connection's latest transfer.
func (r *Rewriter) setOutcome(control conn.ID, leg int, o outcome) {
	if t := r.latest[control]; t != nil && t.outcomes[leg] == pending {
		t.outcomes[leg] = o
		r.reportMissed(t)
	}
}

// reportMissed reports a server that has failed to store an upload, if the other one has stored it.
func (r *Rewriter) reportMissed(t *transfer) {
	leg := slices.Index(t.outcomes[:], refuted)
	if t.isUpload && !t.reported && leg != noLeg && t.outcomes[1-leg] == confirmed {
		t.reported = true
		r.missed(t.service, t.servers[leg])
	}
}

// isUnfounded reports whether one server confirms a download that the client actually got from the other server, which has
// not confirmed it. Forwarding this reply could make the client accept a truncated file.
func (r *Rewriter) isUnfounded(reply *conn.Packet) bool {
	if reply == nil || !endsTransfer(reply.Payload) {
		return false
	}
	t := r.latest[reply.ID]
	return t != nil && t.source == 1-reply.From && t.outcomes[t.source] != confirmed
}

// resetIfAlone is called for a leg whose reply is unfounded. It resets the control connection if the other server is gone,
// because nobody can confirm the download any more.
func (r *Rewriter) resetIfAlone(p *conn.Packet, leg int) {
	if p.Legs[1-leg] && !p.Ended[1-leg] {
		return
	}
	delete(r.exchanges, p.ID)
	r.log.Warn("resetting an FTP session: the server that sent a download was lost before it confirmed it", "client", p.Client)
	if err := r.kernel.SendCommand(p.ID, conn.Command{Kind: conn.CommandKill}); err != nil {
		r.log.Error("cannot reset an FTP session", "client", p.Client, "error", err)
	}
}

// sweep forgets the transfers of sessions that have ended or begun another one.
func (r *Rewriter) sweep() {
	maps.DeleteFunc(r.latest, func(id conn.ID, _ *transfer) bool { return !r.kernel.Refresh(&conn.Packet{ID: id}) })
	for data, t := range r.transfers {
		if t.isOld {
			delete(r.transfers, data)
		}
		t.isOld = r.latest[t.control] != t
	}
	r.swept = time.Now()
}

func endsTransfer(reply []byte) bool { return bytes.HasPrefix(reply, []byte(transferred)) }
