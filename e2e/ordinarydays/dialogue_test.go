package ordinarydays

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"slices"
	"time"

	"sttcp/e2e/harness/rig/content"
)

// dialect is the protocol in which a script is spoken. In lines and in HTTP, each request has its number, so that a server can
// respond that has joined the connection late.
type dialect int

const (
	inBytes dialect = iota
	inLines
	inHTTP
)

// dialogue is a script in a dialect: the exact bytes of both sides, and the client's moves.
type dialogue struct {
	script
	dialect   dialect
	greeting  []byte
	exchanges []exchange
	refusedAt int    // the bytes of the last request's body after which the server stops reading; 0: it reads all
	moves     []move // from connect to the ending
}

type exchange struct {
	request, response []byte
	body              []byte // of the request
	isSafe            bool   // a second server may repeat the request
}

// move is an action with its exact number of bytes, and the state of the connection after that action.
type move struct {
	step
	unread      int  // bytes of the greeting and of the responses to complete requests that the client has not read
	isWriting   bool // a request is partly sent, or the client lacks a part of the response to an unsafe request
	hasSentAll  bool // the last request is complete
	mayBeClosed bool // the server has got the request after which it closes, or enough of that request to refuse it
}

func newDialogue(s script, in dialect) *dialogue {
	d := &dialogue{script: s, dialect: in}
	if in == inBytes {
		d.greeting = d.payload(0, s.first(serverGreets).n)
	}
	for number, each := range s.all(asks...) {
		d.exchanges = append(d.exchanges, d.newExchange(number, each))
	}
	d.planRefusal()
	if last := len(d.exchanges) - 1; d.refuses(last) { // its response now announces the close
		d.exchanges[last] = d.newExchange(last, s.all(asks...)[last])
	}
	d.planMoves()
	return d
}

// planRefusal ignores server-refuses if nothing is left to refuse, or if the responses may not fit into the server's send buffer.
// Client and server would then both wait in a write, also on a direct connection.
func (d *dialogue) planRefusal() {
	if !d.has(serverRefuses) || len(d.exchanges) == 0 || d.responseBytes() > page {
		return
	}
	if at := max(d.first(serverRefuses).n, 1); at < len(d.exchanges[len(d.exchanges)-1].body) {
		d.refusedAt = at
	}
}

// responseBytes returns the length of all that the server can send.
func (d *dialogue) responseBytes() int {
	total := len(d.greeting)
	for _, e := range d.exchanges {
		total += len(e.response)
	}
	return total
}

func (d *dialogue) planMoves() {
	var asked, prepared, sent, got int
	add := func(s step) { d.moves = append(d.moves, d.moveTo(s, sent, got)) }
	upTo := func(n, available int) int { return min(cmp.Or(n, available), available) }

	add(step{verb: connect})
	for _, s := range d.script {
		switch s.verb {
		case ask, askChunked, askHead:
			prepared += len(d.exchanges[asked].request)
			asked++
		case send:
			s.n = upTo(s.n, prepared-sent)
			sent += s.n
		case read, sip:
			s.n = upTo(s.n, d.last().unread)
			got += s.n
		}
		if s.verb.isAmong(actions...) {
			add(s)
		}
	}
	ending := cmp.Or(d.first(endings...).verb, hangUp)
	if willBeClosed := d.last().mayBeClosed && d.last().hasSentAll; ending == await && !willBeClosed {
		ending = halfClose
	}
	add(step{verb: ending})
}

// moveTo returns the move after which the client has sent and got so many bytes.
func (d *dialogue) moveTo(s step, sent, got int) move {
	m := move{step: s, unread: len(d.greeting) - got}
	for number, e := range d.exchanges {
		if sent < len(e.request) {
			m.isWriting = m.isWriting || sent > 0
			m.mayBeClosed = d.refuses(number) && sent >= d.refusedAt
			break
		}
		sent -= len(e.request)
		m.unread += len(e.response)
		m.isWriting = m.isWriting || m.unread > 0 && !e.isSafe
		m.hasSentAll, m.mayBeClosed = number == len(d.exchanges)-1, d.closesAfter(number)
	}
	return m
}

func (d *dialogue) last() move { return d.moves[len(d.moves)-1] }

func (d *dialogue) closesAfter(number int) bool {
	return d.has(serverCloses) && number == len(d.all(asks...))-1 || d.refuses(number)
}

func (d *dialogue) refuses(number int) bool { return d.refusedAt > 0 && number == len(d.exchanges)-1 }

// mayBeRefused reports whether the server may have closed with unread bytes by the end of a move. Its kernel then sends a RST,
// perhaps after a FIN, and the client can lose any part of the responses.
func (d *dialogue) mayBeRefused(m move) bool { return d.refusedAt > 0 && m.mayBeClosed }

// isAborted reports whether the client's kernel may send a RST. TCP then guarantees nothing about the bytes in flight.
func (d *dialogue) isAborted() bool {
	return d.last().verb == reset || d.last().verb == hangUp && d.last().unread > 0
}

// isCutShort reports whether the client's FIN stops the server at a byte that depends on chance.
func (d *dialogue) isCutShort() bool {
	return d.last().verb == halfClose && d.last().unread > 0 && d.has(serverQuits)
}

// stopsServers reports whether the client's FIN can stop the servers within a response.
func (d *dialogue) stopsServers() bool {
	return d.has(serverQuits) && d.last().verb.isAmong(hangUp, halfClose) && d.last().unread > 0
}

// leavesInDoubt reports whether the client's FIN can stop the servers so early that nobody knows which requests they have
// executed. There is no doubt about HTTP's reads, and about a lone request of another protocol whose response has turned out to be a
// download.
func (d *dialogue) leavesInDoubt() bool {
	last := d.last()
	if !d.stopsServers() || !last.isWriting {
		return false
	}
	if d.dialect == inHTTP {
		return true
	}
	for i, m := range d.moves[1:] {
		if isPipelined := m.verb == send && d.moves[i].unread > 0; isPipelined {
			return true
		}
	}
	if lacksResponse := func(e exchange) bool { return len(e.response) == 0 }; slices.ContainsFunc(d.exchanges, lacksResponse) {
		return true
	}
	const leastSurplus = 1 << 10
	e := d.exchanges[len(d.exchanges)-1]
	return !last.hasSentAll || len(e.response)-last.unread <= len(e.request)+leastSurplus
}

// streams returns all bytes that the client and the server can send.
func (d *dialogue) streams() (requests, responses io.Reader) {
	up, down := []io.Reader{}, []io.Reader{bytes.NewReader(d.greeting)}
	for _, e := range d.exchanges {
		up, down = append(up, bytes.NewReader(e.request)), append(down, bytes.NewReader(e.response))
	}
	return io.MultiReader(up...), io.MultiReader(down...)
}

// payload returns random bytes in the script's disguise.
func (d *dialogue) payload(seed, size int) []byte {
	data := make([]byte, size)
	_, _ = io.ReadFull(content.Content{Seed: uint64(size<<8 + seed), Size: int64(size)}.Reader(), data) // it cannot fail
	for _, each := range d.script {
		copy(data, disguises[each.verb])
	}
	return data
}

func (d *dialogue) newExchange(number int, s step) exchange {
	if d.dialect == inBytes {
		s.n = max(s.n, 1)
	}
	up, down := d.payload(2*number+1, s.n), d.payload(2*number+2, s.m)
	switch d.dialect {
	case inHTTP:
		return d.httpExchange(number, s.verb, up, down)
	case inLines:
		up, down = asLine(number, up), asLine(number, down)
	}
	return exchange{request: up, body: up, response: down}
}

func asLine(number int, body []byte) []byte {
	return fmt.Appendf(nil, "%d %s\r\n", number, bytes.ReplaceAll(body, []byte("\n"), []byte(" ")))
}

func (d *dialogue) httpExchange(number int, v verb, up, down []byte) exchange {
	head := func(method string) []byte {
		return fmt.Appendf(nil, "%s /%d HTTP/1.1\r\nHost: web\r\n", method, number)
	}
	withBody := withLength
	if v == askChunked {
		withBody = withChunks
	}
	status := "HTTP/1.1 200 OK\r\n"
	if d.closesAfter(number) && d.first(serverCloses).n == 0 {
		status += "Connection: close\r\n"
	}
	response := withBody([]byte(status), down)
	switch {
	case v == askHead:
		return exchange{request: append(head("HEAD"), "\r\n"...), response: response[:len(response)-len(down)], isSafe: true}
	case len(up) == 0:
		return exchange{request: append(head("GET"), "\r\n"...), response: response, isSafe: true}
	}
	return exchange{request: withBody(head("POST"), up), body: up, response: response}
}

func withLength(head, body []byte) []byte {
	return append(fmt.Appendf(head, "Content-Length: %d\r\n\r\n", len(body)), body...)
}

func withChunks(head, body []byte) []byte {
	const chunkSize = 8000
	message := append(slices.Grow(head, len(body)+chunkSize), "Transfer-Encoding: chunked\r\n\r\n"...)
	for chunk := range slices.Chunk(body, chunkSize) {
		message = fmt.Appendf(message, "%x\r\n%s\r\n", len(chunk), chunk)
	}
	return append(message, "0\r\n\r\n"...)
}

// serverTime returns how long the slower server waits on purpose, in total. A client's pause can hide that time on one way and
// not on the other, because the ways have different buffers, and because a second server repeats the work.
func (d *dialogue) serverTime() time.Duration {
	paced := func(data []byte) int { return len(data) / d.slower(serverWrites) * d.slower(serverPaces) }
	total := paced(d.greeting) + d.slower(serverCloses)
	for _, e := range d.exchanges {
		total += d.slower(serverNaps) + d.slower(serverWaits) + paced(e.response)
	}
	return millis(total)
}

// slower returns that number of a server's trait which takes more time.
func (d *dialogue) slower(v verb) int {
	trait := d.first(v)
	if v == serverWrites {
		return min(cmp.Or(trait.n, window), cmp.Or(trait.m, window))
	}
	return max(trait.n, trait.m)
}
