package capture

import (
	"sttcp/proxy/conn"
	"sttcp/proxy/datapath"
)

// maxProxyHeader is the length of the longest PROXY header in bytes (HAProxy's proxy-protocol.txt, 2.1).
const maxProxyHeader = 107

// followed is a connection with two legs.
type followed struct {
	of       *follower
	wiring   datapath.Wiring // as it was at the first segment
	id       uint64
	isOpen   bool   // Open is recorded; until then the connection waits for a place at which both servers' streams can begin
	legs     [2]leg // in the order of wiring.Legs
	requests stream // in the client's numbers, so that both legs contribute
	isActive bool   // a segment has come since the last sweep
}

// leg is a leg of a conn.
type leg struct {
	path
	responses stream // in the numbers on the wire
	isCut     bool   // the gateway has reset the server

	// While the connection is waiting:
	hasSynAck bool
	hasSent   bool   // the server has sent data
	sent      uint32 // if hasSynAck or hasSent: the number after the server's last byte
	last      place  // of the last segment to the server
}

// place is the numbers of a segment to a server.
type place struct {
	seq     uint32 // in the client's numbers
	ack     uint32 // on the wire
	isLevel bool   // the server has sent nothing after ack
}

// handle handles a segment of leg l.
func (c *followed) handle(l int, s *segment) {
	c.isActive = true
	switch {
	case c.isOpen:
		c.follow(l, s)
	case s.has(flagRST):
		c.close()
	case s.isToServer:
		c.awaitLevel(l, s)
	default:
		c.noteResponse(l, s)
	}
}

// noteResponse handles a server's segment while the connection is waiting. The streams of a new one begin after both SYN-ACKs.
func (c *followed) noteResponse(l int, s *segment) {
	leg, other := &c.legs[l], &c.legs[1-l]
	switch {
	case s.has(flagSYN) && !c.isFirstHandshake(l, s):
		c.close() // the leg joins, and gets other numbers
	case s.has(flagSYN) && !leg.hasSent:
		leg.hasSynAck = true
		leg.sent = s.seq + 1
		if other.hasSynAck && !other.hasSent {
			c.begin(c.wiring.FirstRequest, [2]uint32{c.legs[0].sent, c.legs[1].sent}, false)
		}
	case len(s.data) > 0 && (!leg.hasSent || conn.Before(leg.sent, s.end())):
		leg.hasSent = true
		leg.sent = s.end()
		leg.last.isLevel = false
	}
}

// isFirstHandshake reports whether a SYN-ACK expects the connection's first request, or the PROXY header before it.
func (c *followed) isFirstHandshake(l int, synAck *segment) bool {
	header := c.wiring.FirstRequest + c.wiring.ToServer[l] - synAck.ack
	return header <= maxProxyHeader && !c.wiring.HasJoined
}

// awaitLevel looks for a point at which to start capturing an already open connection. It needs a client segment that
// acknowledges, on both legs, everything that the server has sent, while both servers have sent the same amount.
func (c *followed) awaitLevel(l int, s *segment) {
	if !s.has(flagACK) {
		return
	}
	leg, other := &c.legs[l], &c.legs[1-l]
	leg.last = place{seq: s.seq - c.wiring.ToServer[l], ack: s.ack, isLevel: !leg.hasSent || leg.sent == s.ack}
	isSecondCopy := other.last.isLevel && other.last.seq == leg.last.seq
	if !isSecondCopy || !leg.last.isLevel {
		return
	}
	now, ok := c.of.table.Find(s.source, s.server) // a verdict may have shifted a stream since the first segment
	if !ok || !c.isSameAs(now) {
		c.close()
		return
	}
	acks := [2]uint32{c.legs[0].last.ack, c.legs[1].last.ack}
	isEquallyMuch := acks[0]+now.FromServer[0] == acks[1]+now.FromServer[1]
	isTurnAfterDifference := now.HasDiffered && len(s.data) > 0 // the lengths say nothing any more
	if !isEquallyMuch && !isTurnAfterDifference {
		leg.last.isLevel = false
		return
	}
	c.wiring = now
	c.begin(leg.last.seq, acks, true)
	c.follow(l, s)
}

// isSameAs reports whether `now` still describes this connection, with the same legs.
func (c *followed) isSameAs(now datapath.Wiring) bool {
	return now.ID == c.wiring.ID && now.ToServer == c.wiring.ToServer
}

// begin records Open, and makes the streams begin at these numbers.
func (c *followed) begin(request uint32, responses [2]uint32, isLate bool) {
	c.isOpen = true
	open := Record{Conn: c.id, Kind: Open, Client: c.wiring.Client.String(), Late: isLate}
	c.requests = c.newStream(Client, request)
	for l := range c.legs {
		role := Backup
		if l == c.wiring.Primary {
			role = Primary
		}
		open.Servers[role] = c.of.table.ServerOf(c.wiring.Legs[l])
		c.legs[l].responses = c.newStream(role, responses[l])
	}
	c.of.record(open)
}

func (c *followed) newStream(sender Stream, first uint32) stream {
	return stream{next: first, emit: func(kind Kind, data []byte) {
		c.of.record(Record{Conn: c.id, Kind: kind, Stream: sender, Data: data})
	}}
}

// follow adds a segment of leg l to the streams.
func (c *followed) follow(l int, s *segment) {
	leg, other := &c.legs[l], &c.legs[1-l]
	if s.has(flagSYN) || leg.isCut {
		return
	}
	if s.isToServer && s.has(flagRST) {
		leg.isCut = true
		if other.isCut {
			c.requests.end(Reset)
		}
	} else {
		if other.isCut { // the connection goes on without the other server, so it was not the client's reset
			other.responses.end(Gap)
		}
		c.addToStreams(l, s)
	}
	if leg.isOver() && other.isOver() {
		c.close()
	}
}

func (c *followed) addToStreams(l int, s *segment) {
	p := piece{seq: s.seq, data: s.data}
	switch {
	case s.has(flagRST):
		p.data = nil
		p.end = Reset
	case s.has(flagFIN):
		p.end = Fin
	}
	sender, receiver, ack := &c.legs[l].responses, &c.requests, s.ack-c.wiring.ToServer[l]
	if s.isToServer {
		sender, receiver, ack = receiver, sender, s.ack
		p.seq -= c.wiring.ToServer[l] // the PROXY header now lies before the stream
	}
	if s.has(flagACK) {
		receiver.acknowledge(ack)
	}
	sender.add(p)
}

// isOver reports whether the server's stream gets no more bytes.
func (l *leg) isOver() bool { return l.responses.hasEnded || l.isCut }

// abandon closes a connection whose streams may have bytes that the capture has not seen.
func (c *followed) abandon() {
	if c.isOpen {
		c.legs[0].responses.end(Gap)
		c.legs[1].responses.end(Gap)
	}
	c.close()
}

// close emits the Close record, and stops following the connection. A later segment can start a new capture of it.
func (c *followed) close() {
	if c.isOpen {
		for _, s := range []*stream{&c.requests, &c.legs[0].responses, &c.legs[1].responses} {
			if len(s.held) > 0 {
				s.end(Gap)
			}
		}
		c.of.record(Record{Conn: c.id, Kind: Close})
	}
	delete(c.of.conns, c.legs[0].path)
	delete(c.of.conns, c.legs[1].path)
}
