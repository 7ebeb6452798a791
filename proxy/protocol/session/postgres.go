package session

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"sttcp/proxy/protocol/codec"
)

const (
	pgCancels    Obstacle = "it is a cancel request"
	pgReplicates Obstacle = "it is a replication connection"
	pgRefused    Obstacle = "its server has ended the session"
	pgCopyFailed Obstacle = "a COPY has failed in the extended protocol"
)

// The codes of the messages that can begin a connection.
const (
	pgMajorVersion  = 3
	pgCancelRequest = 80877102
	pgSSLRequest    = 80877103
	pgGSSRequest    = 80877104
)

// The types of the client's messages. The first two have no type on the wire.
const (
	pgStartup      = 1
	pgEncryption   = 2
	pgPassword     = 'p'
	pgQuery        = 'Q'
	pgFunctionCall = 'F'
	pgParse        = 'P'
	pgBind         = 'B'
	pgDescribe     = 'D'
	pgExecute      = 'E'
	pgClose        = 'C'
	pgFlush        = 'H'
	pgSync         = 'S'
	pgCopyData     = 'd'
	pgCopyDone     = 'c'
	pgCopyFail     = 'f'
	pgTerminate    = 'X'
)

// The types of the server's messages, besides pgCopyData and pgCopyDone.
const (
	pgAuthentication       = 'R'
	pgBackendKeyData       = 'K'
	pgParameterStatus      = 'S'
	pgReadyForQuery        = 'Z'
	pgError                = 'E'
	pgNotice               = 'N'
	pgNotification         = 'A'
	pgParseComplete        = '1'
	pgBindComplete         = '2'
	pgCloseComplete        = '3'
	pgParameterDescription = 't'
	pgRowDescription       = 'T'
	pgNoData               = 'n'
	pgDataRow              = 'D'
	pgCommandComplete      = 'C'
	pgEmptyQuery           = 'I'
	pgPortalSuspended      = 's'
	pgFunctionResult       = 'V'
	pgCopyIn               = 'G'
	pgCopyOut              = 'H'
)

const (
	pgHeaderSize     = 5        // a type and a length
	pgMaxLogin       = 8192     // bytes of a login's request or response
	pgTextStart      = 256      // bytes of a Query or a Parse that are kept until its first word is known; more than sqlMaxIndent
	pgNamesSize      = 256      // bytes of a Bind, a Describe, an Execute or a Close that are kept for the names
	pgMaxDescription = 64 << 10 // bytes of the response to a Describe that are kept
	pgResponseSize   = 32       // bytes of a CommandComplete or an error that are kept
)

// pgReader finds the ends of messages.
type pgReader struct {
	message []byte // the header of the current message, and as much of its body as the framer keeps
	rest    int    // bytes that its body still lacks
}

func (r *pgReader) hasHeader() bool { return len(r.message) >= pgHeaderSize }
func (r *pgReader) kind() byte      { return r.message[0] }
func (r *pgReader) body() []byte    { return r.message[pgHeaderSize:] }

// readHeader consumes the beginning of data. ok is false if the length is impossible.
func (r *pgReader) readHeader(data []byte) (n int, ok bool) {
	n = min(len(data), pgHeaderSize-len(r.message))
	r.message = append(r.message, data[:n]...)
	if !r.hasHeader() {
		return n, true
	}
	length := int(int32(binary.BigEndian.Uint32(r.message[1:])))
	r.rest = max(length-4, 0)
	return n, length >= 4
}

// readBody consumes the beginning of data, and keeps the message up to limit bytes.
func (r *pgReader) readBody(data []byte, limit int) (n int) {
	n = min(len(data), r.rest)
	r.message = appendUpTo(r.message, data[:n], limit)
	r.rest -= n
	return n
}

func (r *pgReader) isComplete() bool { return r.hasHeader() && r.rest == 0 }

func (r *pgReader) transcode(c *codec.Codec) {
	c.Bytes(&r.message)
	c.Int(&r.rest)
	c.Require(r.hasHeader() == (r.rest > 0))
}

// pgMessage returns a message with a header.
func pgMessage(kind byte, body []byte) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{kind}, uint32(len(body)+4)), body...)
}

// cutString returns the string at the beginning of data, and what follows its NUL.
func cutString(data []byte) (text, rest []byte) {
	text, rest, _ = bytes.Cut(data, []byte{0})
	return text, rest
}

// pgPhase is how far a connection has come.
type pgPhase uint8

const (
	pgBeforeStartup pgPhase = iota
	pgInLogin
	pgLoggedIn
)

// pgFramer follows PostgreSQL's protocol 3 (https://www.postgresql.org/docs/current/protocol-flow.html). It pairs each
// response with its request, and passes what has succeeded to pgState.
type pgFramer struct {
	requests, responses pgReader
	phase               pgPhase
	backlog             backlog
	state               pgState

	scanner      sqlScanner
	stringsEnded int    // in the current Parse or Query
	login        []byte // the pattern for the messages of a login's response so far
	description  []byte // the messages of the response to a Describe so far

	unsynced   bool // the client has sent messages of the extended protocol since its last Sync
	inBatch    bool // the server has answered such messages since its last ReadyForQuery
	skips      bool // after an error, the server ignores all messages up to a Sync
	copies     bool // the server reads the data of a COPY, whose end the client has not sent
	ignoredEnd bool // the current COPY has made the server ignore a Sync
}

func newPostgres(*Rules) framer { return &pgFramer{} }

func (f *pgFramer) read(s *Session, d Direction, data []byte) int {
	if d == Requests {
		return f.readRequest(s, data)
	}
	return f.readResponse(s, data)
}

func (f *pgFramer) readRequest(s *Session, data []byte) (n int) {
	r, ok := &f.requests, true
	if f.phase == pgBeforeStartup && len(r.message) == 0 {
		r.message = append(r.message, pgStartup)
	}
	if r.hasHeader() {
		data = data[:min(len(data), r.rest)]
		if f.readsSQL() {
			data = f.scan(data)
		}
		n = r.readBody(data, f.requestLimit(s.rules.config.Limit))
	} else {
		n, ok = r.readHeader(data)
	}
	switch {
	case !ok, f.phase != pgLoggedIn && r.rest > pgMaxLogin:
		s.Abandon(malformed)
	case r.isComplete():
		f.endRequest(s)
	}
	return n
}

// readsSQL reports whether the current request still has SQL text to come, or the statement name that precedes it.
func (f *pgFramer) readsSQL() bool {
	switch f.requests.kind() {
	case pgQuery:
		return f.stringsEnded < 1
	case pgParse:
		return f.stringsEnded < 2
	}
	return false
}

// scan reads the next piece of a Query or a Parse, and returns it. A piece ends with its string.
func (f *pgFramer) scan(data []byte) (piece []byte) {
	text, _ := cutString(data)
	isName := f.requests.kind() == pgParse && f.stringsEnded == 0
	if !isName {
		f.scanner.write(text)
	}
	if len(text) == len(data) {
		return data
	}
	f.stringsEnded++
	return data[:len(text)+1]
}

// requestLimit returns how many bytes of the current request the framer keeps, given the limit of the journal.
func (f *pgFramer) requestLimit(journal int) int {
	switch f.requests.kind() {
	case pgStartup, pgPassword:
		return pgHeaderSize + pgMaxLogin
	case pgBind, pgDescribe, pgExecute, pgClose:
		return pgNamesSize
	case pgQuery, pgParse:
		if f.needsText() {
			return journal // a longer one does not fit
		}
		return pgTextStart
	}
	return pgHeaderSize
}

// needsText reports whether the current Query or Parse may enter the journal or change it. The result is final after
// pgTextStart bytes.
func (f *pgFramer) needsText() bool {
	r := &f.requests
	isNamed := r.kind() == pgParse && len(r.body()) > 0 && r.body()[0] != 0
	return isNamed || f.scanner.traits&sqlAboutSession != 0
}

func (f *pgFramer) endRequest(s *Session) {
	r := &f.requests
	request := summary{kind: r.kind(), text: r.body()}
	switch {
	case f.phase == pgBeforeStartup:
		f.endStartup(s)
	case request.kind == pgTerminate:
		s.forbid(closing)
	case (request.kind == pgPassword) != (f.phase == pgInLogin):
		s.Abandon(malformed)
	case request.kind == pgPassword:
		f.backlog.push(s, summary{kind: pgPassword, text: r.message})
	default:
		f.endCommand(s, request)
	}
	r.message = emptied(r.message)
	f.stringsEnded = 0
}

func (f *pgFramer) endStartup(s *Session) {
	body := f.requests.body()
	if len(body) < 4 || !f.backlog.isEmpty() {
		s.Abandon(malformed)
		return
	}
	switch code := binary.BigEndian.Uint32(body); {
	case code == pgSSLRequest, code == pgGSSRequest:
		f.backlog.push(s, summary{kind: pgEncryption})
	case code == pgCancelRequest:
		s.Abandon(pgCancels)
	case code>>16 != pgMajorVersion:
		s.Abandon(malformed)
	case asksForReplication(body[4:]):
		s.Abandon(pgReplicates)
	default:
		f.phase = pgInLogin
		f.backlog.push(s, summary{kind: pgStartup, text: f.requests.message[1:]})
	}
}

func asksForReplication(parameters []byte) bool {
	for len(parameters) > 0 {
		name, rest := cutString(parameters)
		if string(name) == "replication" {
			return true
		}
		_, parameters = cutString(rest)
	}
	return false
}

// endCommand handles a request after the login.
func (f *pgFramer) endCommand(s *Session, request summary) {
	switch request.kind {
	case pgFlush, pgCopyData:
		return
	case pgQuery, pgParse:
		if !f.needsText() {
			request.text = nil
		} else if length := binary.BigEndian.Uint32(f.requests.message[1:]); int(length)-4 > len(request.text) {
			s.forbid(journalFull)
		}
		request.traits = f.scanner.end()
		f.unsynced = request.kind == pgParse
	case pgBind:
		portal, rest := cutString(request.text)
		statement, _ := cutString(rest)
		request.text = request.text[:min(len(portal)+1+len(statement), len(request.text))]
		f.unsynced = true
	case pgDescribe, pgExecute, pgClose:
		f.unsynced = true
	case pgSync, pgFunctionCall:
		f.unsynced = false
	case pgCopyDone, pgCopyFail:
	default:
		s.Abandon(malformed)
		return
	}
	if f.backlog.push(s, request) {
		f.removeIgnored(s)
	}
}

// removeIgnored removes the requests that will get no response from the front of the backlog.
func (f *pgFramer) removeIgnored(s *Session) {
	for f.copies && f.backlog.second().kind != 0 {
		switch f.backlog.second().kind {
		case pgSync:
			f.ignoredEnd = true
		case pgCopyDone, pgCopyFail:
			f.copies = false
		default:
			s.Abandon(malformed)
			return
		}
		f.backlog.removeSecond()
	}
	for !f.backlog.isEmpty() {
		kind := f.backlog.first().kind
		endsCopy, isSkipped := kind == pgCopyDone || kind == pgCopyFail, f.skips && kind != pgSync
		if !endsCopy && !isSkipped {
			return
		}
		f.backlog.removeFirst()
	}
}

func (f *pgFramer) readResponse(s *Session, data []byte) (n int) {
	r, ok := &f.responses, true
	switch {
	case f.backlog.first().kind == pgEncryption:
		// The journal omits this request, so a new server may have TLS.
		if f.backlog.removeFirst(); data[0] != 'N' {
			s.Abandon(encrypted)
		}
		return 1
	case r.hasHeader():
		n = r.readBody(data, f.responseLimit())
	default:
		n, ok = r.readHeader(data)
	}
	switch {
	case !ok, f.phase != pgLoggedIn && len(f.login)+r.rest > pgMaxLogin:
		s.Abandon(malformed)
	case r.isComplete():
		f.endResponse(s)
	}
	return n
}

// responseLimit returns how many bytes of the current response the framer keeps.
func (f *pgFramer) responseLimit() int {
	switch kind := f.responses.kind(); {
	case f.phase != pgLoggedIn:
		return pgHeaderSize + pgMaxLogin
	case kind == pgCommandComplete, kind == pgError, kind == pgReadyForQuery:
		return pgHeaderSize + pgResponseSize
	case f.backlog.first().kind == pgDescribe:
		return pgMaxDescription
	}
	return pgHeaderSize
}

func (f *pgFramer) endResponse(s *Session) {
	r := &f.responses
	answersRequest := f.phase == pgLoggedIn && !f.backlog.isEmpty()
	switch {
	case r.kind() == pgError && (!answersRequest || isFatal(r.body())):
		s.Abandon(pgRefused)
	case f.phase != pgLoggedIn:
		f.endLoginResponse(s)
	case r.kind() == pgNotice, r.kind() == pgParameterStatus:
	case r.kind() == pgNotification:
		f.state.listens = true
	case f.answer(s, f.backlog.first()):
		f.removeIgnored(s)
	default:
		s.Abandon(unsolicited)
	}
	r.message = emptied(r.message)
}

// isFatal reports whether the first fields of an error have the severity FATAL.
func isFatal(fields []byte) bool { return bytes.Contains(fields, []byte("VFATAL\x00")) }

// endLoginResponse handles a message of the server before the first ReadyForQuery.
func (f *pgFramer) endLoginResponse(s *Session) {
	const accepted, wantsPassword, saslFinal = "\x00\x00\x00\x00", "\x00\x00\x00\x03", "\x00\x00\x00\x0c"
	r := &f.responses
	if f.backlog.isEmpty() {
		s.Abandon(unsolicited)
		return
	}
	f.login = append(f.login, loginPattern(r.message)...)
	switch method := string(r.body()[:min(len(r.body()), 4)]); {
	case r.kind() == pgReadyForQuery:
		f.phase = pgLoggedIn
	case r.kind() != pgAuthentication, method == accepted, method == saslFinal:
		return
	case method != wantsPassword:
		s.forbid(challenged)
	}
	s.record("", Exchange{Request: f.backlog.first().text, Pattern: "(?s)^" + string(f.login) + "$"})
	f.backlog.removeFirst()
	f.login = nil
}

// loginPattern returns the pattern that a joining server's login message must match. The key for cancel requests and the
// minor version may differ. A writable server may replace a read-only server, but not the reverse.
func loginPattern(message []byte) string {
	body := message[pgHeaderSize:]
	if message[0] == pgBackendKeyData {
		return fmt.Sprintf("%s.{1,%d}", quoteBytes(message[:pgHeaderSize]), min(max(len(body), 1), 1000))
	}
	name, value := cutString(body)
	switch {
	case message[0] != pgParameterStatus:
	case string(name) == "server_version":
		major := value[:len(value)-len(bytes.TrimLeft(value, "0123456789"))]
		return "S.{4}server_version\x00" + string(major) + "[^\x00]*\x00"
	case string(body) == "in_hot_standby\x00on\x00":
		return "S.{4}in_hot_standby\x00o(?:n|ff)\x00"
	}
	return quoteBytes(message)
}

// answer handles the server's current message as part of the response to a request. It returns false if the message does not
// fit that request.
func (f *pgFramer) answer(s *Session, request summary) (fits bool) {
	endsBatch := request.kind == pgQuery || request.kind == pgSync || request.kind == pgFunctionCall
	executes := request.kind == pgQuery || request.kind == pgExecute
	var completes byte // the kind of request that the message is the last response to
	switch body := f.responses.body(); f.responses.kind() {
	case pgDataRow, pgCopyOut, pgCopyData, pgCopyDone:
		return executes
	case pgParameterDescription:
		f.description = append(f.description[:0], f.responses.message...)
		return request.kind == pgDescribe
	case pgFunctionResult:
		f.state.traits |= sqlCallsSetter // it may be any function
		return request.kind == pgFunctionCall
	case pgCopyIn:
		f.copies = true
		return executes
	case pgError:
		if f.ignoredEnd { // unless the COPY has failed before it read the Sync
			s.forbid(pgCopyFailed)
		}
		f.state.fail(request)
		f.description = nil
		f.copies = false
		f.skips = !endsBatch
		f.inBatch = true
		return true
	case pgReadyForQuery:
		if !endsBatch || len(body) != 1 {
			return false
		}
		f.state.complete(s, request)
		f.state.ready(s, body[0])
		f.skips = false
		f.inBatch = false
		f.ignoredEnd = false
		f.backlog.removeFirst()
		return true
	case pgCommandComplete:
		tag, _ := cutString(body)
		f.state.executed(s, tag)
		completes = pgExecute
		f.ignoredEnd = false
	case pgEmptyQuery, pgPortalSuspended:
		completes = pgExecute
	case pgRowDescription, pgNoData:
		completes = pgDescribe
	case pgParseComplete:
		completes = pgParse
	case pgBindComplete:
		completes = pgBind
	case pgCloseComplete:
		completes = pgClose
	default:
		return false
	}
	if request.kind != completes {
		return request.kind == pgQuery && (completes == pgExecute || completes == pgDescribe)
	}
	if request.kind == pgDescribe {
		f.state.recordDescription(s, request.text, f.description, f.responses.message)
		f.description = nil
	}
	f.state.complete(s, request)
	f.inBatch = true
	f.backlog.removeFirst()
	return true
}

func (f *pgFramer) opaque(d Direction) int {
	switch r := &f.requests; {
	case d == Responses && f.responses.hasHeader() && len(f.responses.message) >= f.responseLimit():
		return f.responses.rest
	case d == Requests && r.hasHeader():
		if hasSQL := r.kind() == pgQuery || r.kind() == pgParse; !hasSQL && len(r.message) >= f.requestLimit(0) {
			return r.rest
		}
	}
	return 0
}

func (f *pgFramer) skip(s *Session, d Direction, n int) {
	if d == Requests {
		f.requests.rest -= n
		if f.requests.isComplete() {
			f.endRequest(s)
		}
	} else if f.responses.rest -= n; f.responses.isComplete() {
		f.endResponse(s)
	}
}

func (f *pgFramer) activity() Activity {
	needsClient := f.unsynced || f.copies || f.phase == pgInLogin
	return executingIf(!f.backlog.isEmpty() && !needsClient)
}

func (f *pgFramer) position() Position {
	switch {
	case len(f.requests.message) > 0 || f.unsynced || f.copies:
		return NeedsClient
	case !f.backlog.isEmpty() || len(f.responses.message) > 0:
		return AwaitsResponse
	case f.phase == pgInLogin || f.inBatch || f.state.isOpen(): // a client that connects during a freeze can move before its login
		return NeedsClient
	}
	return AtBoundary
}

func (f *pgFramer) obstacle() Obstacle { return f.state.obstacle() }

func (f *pgFramer) size() int {
	const fixed = 376
	return fixed + cap(f.requests.message) + cap(f.responses.message) + cap(f.backlog.data) + cap(f.login) + cap(f.description) + f.state.size()
}

// wipe zeroes the buffers but keeps the lengths of the current messages, because functions up the call stack still use them.
func (f *pgFramer) wipe() {
	clear(f.requests.message)
	clear(f.state.uncommitted)
	clear(f.state.unnamedSQL)
	f.scanner.end()
	f.backlog.wipe()
}

func (f *pgFramer) transcode(c *codec.Codec) {
	f.requests.transcode(c)
	f.responses.transcode(c)
	codec.Number(c, &f.phase, pgLoggedIn)
	f.backlog.transcode(c)
	f.state.transcode(c)
	f.scanner.transcode(c)
	c.Int(&f.stringsEnded)
	c.Bytes(&f.login)
	c.Bool(&f.unsynced, &f.inBatch, &f.skips, &f.copies, &f.ignoredEnd)
	c.Bytes(&f.description)
}
