package explain

import (
	"bytes"
	"slices"

	"sttcp/proxy/capture"
	"sttcp/proxy/compare"
	"sttcp/proxy/protocol"
)

const (
	maxPiece   = 64 << 10 // a longer response becomes several exchanges
	maxAhead   = 2 << 20  // bytes of a server that wait for the other one's; later ones count as missed
	maxRequest = 16 << 10 // bytes that are kept of a request
	maxTurns   = 4096     // requests that wait for a response; later ones become part of the last one
	lookahead  = 1 << 10  // bytes of the next responses that help to find the end of the backup's response
	maxContext = 2 << 10  // bytes before a response that a mask can see
)

// streamState says whether a stream can have further bytes.
type streamState int

const (
	flowing     streamState = iota
	missed                  // it may have, but the capture lacks them
	interrupted             // the server has reset it after the client's end, so it may have had more to send
	ended                   // the server has closed it after the client's end
	aborted                 // the server has closed or reset it first
)

// isOver reports whether all bytes of the stream are known.
func (s streamState) isOver() bool { return s == ended || s == aborted }

// stream contains the bytes of a server that belong to no exchange yet.
type stream struct {
	data   []byte
	begin  int // the position of data in the stream
	state  streamState
	atTick [2]int // its length at the last tick but one, and at the last one
	framer protocol.Responses
}

func (s *stream) length() int { return s.begin + len(s.data) }

// isQuiet reports whether no bytes have come for the time between two ticks.
func (s *stream) isQuiet() bool { return s.atTick[0] == s.length() }

// turn is what the client has sent between two bytes of the primary.
type turn struct {
	request
	at [2]int // the lengths of the servers' streams when it began
}

// request is the beginning of what a client has sent.
type request struct {
	data   []byte
	length int
	record int // the number of the record with which it began
}

// conn cuts a connection into exchanges. The client's turns cut the primary's stream, because the client reacts to that
// one. The backup may lag, so its stream is cut where it corresponds to the primary's.
type conn struct {
	origin    *origin
	servers   [2]stream
	turns     []turn
	requests  protocol.Requests
	clientEnd streamState
	context   []byte // the primary's last bytes
	size      int    // bytes in servers and turns
	exchanges int
	offset    int // bytes of the current response in earlier exchanges
	record    int // the number of the record with which the last request began
}

// origin describes the connection of an exchange.
type origin struct {
	client      string
	servers     [2]string
	late        bool
	first       []byte // the primary's first bytes
	isEncrypted bool
	isHTTP2     bool
	differing   int // the record of the last request whose responses differed
}

// isOpaque reports whether masks cannot see the text in the connection's bytes.
func (o *origin) isOpaque() bool { return o.isEncrypted || o.isHTTP2 }

// exchange is a request with both responses, or with a piece of long ones.
type exchange struct {
	pair
	origin  *origin
	number  int // from 1 in its connection
	request request
	offset  int    // bytes of the response in earlier pieces
	unknown [2]int // bytes after each text for which the other server's are not known
	aborted [2]bool
	spans   []span // under the service's masks
	differs bool   // in spite of them
}

// add records the bytes or the end of a stream. number counts the records of all connections.
func (c *conn) add(r capture.Record, number int) {
	state := &c.clientEnd
	if r.Stream != capture.Client {
		state = &c.servers[r.Stream].state
	}
	switch {
	case *state != flowing:
	case r.Kind == capture.Gap:
		*state = missed
	case r.Kind != capture.Data && (c.clientEnd == flowing || c.clientEnd == missed):
		*state = aborted
	case r.Kind == capture.Reset:
		*state = interrupted
	case r.Kind != capture.Data:
		*state = ended
	case r.Stream == capture.Client:
		c.addRequest(r.Data, number)
	case len(c.servers[r.Stream].data) > maxAhead:
		*state = missed
	default:
		c.servers[r.Stream].data = append(c.servers[r.Stream].data, r.Data...)
		c.size += len(r.Data)
	}
	if first := c.origin.first; r.Stream == capture.Primary {
		c.origin.first = append(first, r.Data[:min(len(r.Data), firstBytes-len(first))]...)
	}
}

// http2Preface begins each HTTP/2 connection, also after an upgrade (RFC 9113, 3.4).
const http2Preface = "PRI * HTTP/2.0\r\n"

func (c *conn) addRequest(data []byte, number int) {
	c.requests.Write(data)
	at := [2]int{c.servers[0].length(), c.servers[1].length()}
	if n := len(c.turns); n == 0 || c.turns[n-1].at[0] < at[0] && n < maxTurns {
		c.turns = append(c.turns, turn{request{record: number}, at})
	}
	last := &c.turns[len(c.turns)-1]
	c.size -= len(last.data)
	last.extend(data, len(data))
	c.size += len(last.data)
	c.origin.isHTTP2 = c.origin.isHTTP2 || bytes.HasPrefix(last.data, []byte(http2Preface))
}

func (r *request) extend(data []byte, length int) {
	r.data = append(r.data, data[:min(len(data), maxRequest-len(r.data))]...)
	r.length += length
}

// patience says which exchanges next returns.
type patience int

const (
	whenLong    patience = iota // those that are followed by plenty of bytes of both servers
	whenSettled                 // those that the primary had answered at the last tick but one
	atOnce                      // all, because no record will follow
)

// next returns the next exchange, or nil if more records or ticks must come first.
func (c *conn) next(r rules, when patience) *exchange {
	primary, backup := &c.servers[0], &c.servers[1]
	if when == whenLong && min(len(primary.data), len(backup.data)) < 2*maxPiece {
		return nil
	}
	if len(primary.data) == 0 || len(backup.data) == 0 {
		return c.rest(when)
	}
	cut, isFramed := c.cutResponses()
	if !isFramed {
		cut[0] = c.cutPrimary()
	}
	isSettled := primary.begin+cut[0] <= primary.atTick[0]
	if when == whenSettled && !isSettled {
		return nil
	}
	if !isFramed {
		var isComplete bool
		cut, isComplete = c.cutBackup(r, cut[0])
		if !isComplete && when == whenSettled {
			return nil
		}
	}
	if cut == [2]int{} { // the streams end within their first difference
		return c.rest(when)
	}
	return c.remove(cut, isFramed)
}

// rest returns the bytes for which the other server has sent nothing, when that is final.
func (c *conn) rest(when patience) *exchange {
	left := [2]int{len(c.servers[0].data), len(c.servers[1].data)}
	if when != atOnce || left[0]+left[1]+len(c.turns) == 0 {
		return nil
	}
	shorter := 0
	if left[0] > 0 {
		shorter = 1
	}
	short, long := c.servers[shorter].state, c.servers[1-shorter].state
	var cut [2]int
	var isAborted [2]bool
	lacksBytes := left[shorter] == 0 && left[1-shorter] > 0
	isFinal := short == aborted || short == ended && long.isOver()
	if lacksBytes && isFinal {
		isAborted[shorter] = short == aborted && (!long.isOver() || len(c.turns) > 0)
		cut[1-shorter] = min(left[1-shorter], maxPiece)
		left = [2]int{}
	}
	for i := range c.turns {
		c.turns[i].at[0] = -1 // all requests belong to this exchange
	}
	e := c.remove(cut, false)
	e.unknown = left
	e.aborted = isAborted
	c.servers[0].data = nil
	c.servers[1].data = nil
	c.size = 0
	return e
}

// cutResponses returns the lengths of both servers' next HTTP responses, if both have ended.
func (c *conn) cutResponses() (cut [2]int, found bool) {
	for side := range c.servers {
		data, framer := c.servers[side].data, c.servers[side].framer
		cut[side], found = framer.Read(&c.requests, data[:min(len(data), maxPiece)])
		if !found {
			return cut, false
		}
	}
	return cut, true
}

// cutPrimary returns the length of the primary's next response. A client that pipelines can send within one of its lines.
func (c *conn) cutPrimary() int {
	primary := &c.servers[0]
	cut := min(len(primary.data), maxPiece)
	if i := slices.IndexFunc(c.turns, func(t turn) bool { return t.at[0] > primary.begin }); i >= 0 {
		cut = min(cut, c.turns[i].at[0]-primary.begin)
	}
	line, _, hasEnd := bytes.Cut(primary.data[cut-1:min(len(primary.data), cut+maxLine)], []byte("\n"))
	if hasEnd && isText(primary.data[max(0, cut-maxLine):cut+len(line)]) {
		cut += len(line)
	}
	return cut
}

// cutBackup returns the corresponding lengths of both responses, given that of the primary's. If the backup may not have
// sent its whole response, they are the lengths that can be compared.
func (c *conn) cutBackup(r rules, length int) (cut [2]int, isComplete bool) {
	primary, backup := &c.servers[0], &c.servers[1]
	next := primary.data[length:min(len(primary.data), length+lookahead)]
	agreeingAt := func(n int) int { return compare.CommonPrefix(next, backup.data[n:]) }
	if bytes.HasPrefix(backup.data, primary.data[:length]) && agreeingAt(length) >= min(len(next), minAgreeing) {
		return [2]int{length, length}, true
	}
	p := newPair(c.context, primary.data[:length+len(next)], backup.data[:min(len(backup.data), 2*length+4*lookahead)])
	spans, end := p.diff(r)
	if n := len(spans) - 1; n >= 0 && c.isUnfinished(p, spans[n]) {
		spans, end = spans[:n], spans[n].begin
	}
	cut = advance(p.corresponding(spans, end, p.from+length), -p.from)
	// A backup that keeps up had sent exactly its response when the client sent again.
	if i := slices.IndexFunc(c.turns, func(t turn) bool { return t.at[0] == primary.begin+length }); i >= 0 {
		atTurn := c.turns[i].at[1] - backup.begin
		keepsUp := atTurn > 0 && agreeingAt(atTurn) >= min(len(next), minAgreeing) // fewer bytes agree by chance
		if keepsUp && cut[0] >= length && agreeingAt(atTurn) > agreeingAt(cut[1]) {
			cut = [2]int{length, atTurn}
		}
	}
	mayGrow := len(spans) > 0 && cut[1] == len(backup.data) && !backup.isQuiet()
	// If a lagging backup pauses near a difference, that seems to extend into the primary's next responses.
	mayLag := backup.state == flowing && cut[0] > length && len(backup.data)-cut[1] < 2*minAgreeing
	return cut, cut[0] >= length && !mayGrow && !mayLag
}

// isUnfinished reports whether a span reaches the end of a stream whose next bytes could show that it is a mere value.
func (c *conn) isUnfinished(p pair, s span) bool {
	for side := range c.servers {
		server := &c.servers[side]
		isAtEnd := s.end[side] == p.from+len(server.data)
		isShort := s.end[side]-s.begin[side] < maxLine
		mayBeValue := isUnexplained(s) && isShort && !bytes.HasSuffix(server.data, []byte("\n"))
		hasLines := bytes.Contains(p.answer(1-side), []byte("\n")) && isText(p.answer(1-side))
		hasPaused := server.state == flowing && server.isQuiet() && !hasLines
		isOver := server.state.isOver() || hasPaused
		if isAtEnd && mayBeValue && !isOver {
			return true
		}
	}
	return false
}

// corresponding returns the first corresponding positions from position at of the primary's text on, or end.
func (p pair) corresponding(spans []span, end [2]int, at int) [2]int {
	for _, s := range spans {
		isInsertion := s.begin[0] == s.end[0]
		isValue := s.covered || s.class != nil && s.class != binaryField
		isDivisible := !isValue && at-s.begin[0] < s.end[1]-s.begin[1] && !isText(p.value(s, 0))
		switch {
		case at < s.begin[0], at == s.begin[0] && !isInsertion:
			return advance(s.begin, at-s.begin[0])
		case at < s.end[0] && isDivisible:
			return advance(s.begin, at-s.begin[0])
		case at <= s.end[0]:
			return s.end
		}
	}
	return advance(end, min(0, at-end[0]))
}

// remove makes an exchange of the first bytes of both streams.
func (c *conn) remove(cut [2]int, endsResponse bool) *exchange {
	primary, backup := &c.servers[0], &c.servers[1]
	c.exchanges++
	e := &exchange{pair: newPair(c.context, primary.data[:cut[0]], backup.data[:cut[1]]), origin: c.origin, number: c.exchanges}
	for len(c.turns) > 0 && c.turns[0].at[0] < primary.begin+cut[0] {
		if e.request.length == 0 {
			c.record = c.turns[0].record
			c.offset = 0
		}
		e.request.extend(c.turns[0].data, c.turns[0].length)
		c.size -= len(c.turns[0].data)
		c.turns = c.turns[1:]
	}
	e.request.record = c.record
	e.offset = c.offset
	c.offset += cut[0]
	c.size -= cut[0] + cut[1]
	c.context = bytes.Clone(e.text[0][max(0, len(e.text[0])-maxContext):])
	if endsResponse {
		c.context = nil // as in the gateway
	}
	for side := range c.servers {
		s := &c.servers[side]
		for data := s.data[:cut[side]]; len(data) > 0; {
			n, _ := s.framer.Read(&c.requests, data)
			data = data[n:]
		}
		s.data = s.data[cut[side]:]
		s.begin += cut[side]
		if len(s.data) == 0 {
			s.data = nil // an idle connection keeps no buffer
		}
	}
	c.requests.Remove(min(primary.framer.Count(), backup.framer.Count()))
	return e
}
