package session

import (
	"bytes"
	"regexp"
	"unicode/utf8"

	"sttcp/proxy/protocol/codec"
)

const (
	imapIdle           JoinObstacle = "it is waiting in IDLE"
	imapMailboxChanged JoinObstacle = "its mailbox has changed since it was selected"
	imapMailboxUnknown JoinObstacle = "the response to its SELECT does not identify the mailbox's content"
	imapLiteral        JoinObstacle = "it has a literal in a command that would have to be replayed"
	imapOutOfOrder     JoinObstacle = "its server has completed commands out of order"
	imapCompressed     JoinObstacle = "it has enabled compression"

	keyMailbox   = "mailbox"
	imapLineHead = 128 // bytes of a server's line that the framer needs
)

var (
	// imapStateless are the commands that do not change the session state.
	imapStateless = []string{
		"CAPABILITY", "NOOP", "CHECK", "LOGOUT", "ID", "NAMESPACE", "IDLE", "LIST", "LSUB", "XLIST", "STATUS", "CREATE",
		"SUBSCRIBE", "UNSUBSCRIBE", "APPEND", "FETCH", "SEARCH", "SORT", "THREAD", "COPY", "MOVE", "EXPUNGE",
		"GETQUOTA", "GETQUOTAROOT", "GETACL", "MYRIGHTS", "LISTRIGHTS", "GETMETADATA",
	}
	// imapModSeq matches a command that enables CONDSTORE (RFC 7162, 3.1).
	imapModSeq = regexp.MustCompile(`(?i)MODSEQ|CHANGEDSINCE|CONDSTORE|QRESYNC`)
	// imapSavedSearch matches a search whose result the server keeps (RFC 5182, RFC 5267).
	imapSavedSearch = regexp.MustCompile(`(?i)RETURN \([^)]*(SAVE|UPDATE)`)
	// imapMailboxFact matches the responses to SELECT that identify a mailbox's content.
	imapMailboxFact = regexp.MustCompile(`^\* (\d+ EXISTS|OK \[(UIDVALIDITY|UIDNEXT|HIGHESTMODSEQ) \d+\])`)
	// imapAccess matches the code in the last response to SELECT.
	imapAccess = regexp.MustCompile(`^\[READ-(WRITE|ONLY)\]`)
)

// imapInputState describes what the client is expected to send next.
type imapInputState uint8

const (
	imapCommand      imapInputState = iota
	imapRest                        // the command continues after a literal
	imapLiteralGrant                // nothing, until the server permits the literal that the client has announced
	imapNothing                     // nothing, until the server answers AUTHENTICATE, IDLE, STARTTLS or COMPRESS
	imapResponse                    // a line within AUTHENTICATE, or the DONE that ends IDLE
)

// imapFramer parses IMAP (RFC 9051). Its journal holds the login, ENABLE and the last SELECT.
//
// A client refers to messages by sequence number. A new server must therefore describe the mailbox exactly as the first server
// did, and the mailbox must not have changed since.
type imapFramer struct {
	greeted  bool
	input    imapInputState
	lines    [2]messageExcerpt // the current line of each direction
	literals [2]int            // bytes to the end of a literal
	commands commandQueue
	response []byte // the client's latest line within AUTHENTICATE
	goesOn   bool   // the server's next line continues a response after a literal

	facts      []byte // a pattern for the responses to the current SELECT
	selected   bool
	exists     int // messages in the selected mailbox
	changed    bool
	hasModSeqs bool // ENABLE has activated CONDSTORE
}

func newIMAP(*Config) framer { return &imapFramer{} }

func (f *imapFramer) read(s *Session, d Direction, data []byte) int {
	switch {
	case d == Responses && f.greeted && f.commands.isEmpty():
		s.Abandon(unsolicited)
		return 0
	case d == Requests && (f.input == imapLiteralGrant || f.input == imapNothing):
		s.Abandon(outOfTurn)
		return 0
	case f.literals[d] > 0:
		n := min(len(data), f.literals[d])
		f.literals[d] -= n
		return n
	}
	limit := longestText
	if d == Responses {
		limit = imapLineHead
	}
	line := &f.lines[d]
	n, complete := line.addUntil("\n", data, limit)
	switch {
	case !complete:
		return n
	case !line.endsWith("\r\n"):
		s.Abandon(malformed)
	case d == Requests:
		f.readClientLine(s, line)
	default:
		f.readServerLine(s, line)
	}
	line.reset()
	return n
}

// announcedLiteral reads "{12}" or "{12+}" at the end of a line. Only the first form waits for the server's permission.
func announcedLiteral(line []byte) (size int, waits, found bool) {
	text, isClosed := bytes.CutSuffix(line, []byte("}\r\n"))
	open := bytes.LastIndexByte(text, '{')
	if !isClosed || open < 0 {
		return 0, false, false
	}
	digits, hasPlus := bytes.CutSuffix(text[open+1:], []byte("+"))
	size, found = decimal(digits)
	return size, !hasPlus, found
}

// cutCommand returns the parts of a command. It leaves out the prefix UID.
func cutCommand(line []byte) (tag, verb, arguments []byte) {
	tag, line = cutWord(line)
	verb, arguments = cutWord(line)
	if isOneOf(verb, "UID") {
		verb, arguments = cutWord(arguments)
	}
	return tag, verb, arguments
}

func (f *imapFramer) readClientLine(s *Session, line *messageExcerpt) {
	if line.isCut() {
		s.Abandon(tooLong)
		return
	}
	if f.input == imapResponse {
		f.response = append(emptied(f.response), line.text...)
		f.input = imapNothing
		return
	}
	_, verb, _ := cutCommand(line.text)
	isFirstLine := f.input == imapCommand
	if isFirstLine {
		f.commands.push(s, line)
	}
	f.checkModifiers(s, line.text, isFirstLine && isOneOf(verb, "ENABLE"))
	size, waits, hasLiteral := announcedLiteral(line.text)
	f.literals[Requests] = size
	switch {
	case hasLiteral && waits:
		f.input = imapLiteralGrant
	case hasLiteral:
		f.input = imapRest
	case line.endsWith("}\r\n"), isFirstLine && len(verb) == 0: // a literal that is too large, or a line without a tag
		s.Abandon(malformed)
	case isFirstLine && isOneOf(verb, "AUTHENTICATE", "IDLE", "STARTTLS", "COMPRESS"):
		f.input = imapNothing
	default:
		f.input = imapCommand
	}
}

// checkModifiers detects arguments that make an otherwise stateless command change the session state.
func (f *imapFramer) checkModifiers(s *Session, line []byte, isEnable bool) {
	if bytes.IndexByte(line, '(') < 0 && !bytes.ContainsAny(line, "Qq") {
		return // fast path: skip the regular expressions
	}
	if !isEnable && (!f.hasModSeqs && imapModSeq.Match(line) || imapSavedSearch.Match(line)) {
		s.forbid(unknownCommand)
	}
}

func (f *imapFramer) readServerLine(s *Session, line *messageExcerpt) {
	tag, rest := cutWord(line.text)
	status, text := cutWord(rest)
	isStatus := !f.goesOn && isOneOf(status, "OK", "NO", "BAD", "BYE", "PREAUTH")
	switch {
	case f.goesOn:
	case !f.greeted:
		f.readGreeting(s, tag, status)
		return
	case string(tag) == "+":
		f.readContinuation(s)
		return
	case string(tag) == "*":
		f.readUntagged(s, line.text, status, text)
	case isStatus:
		f.complete(s, tag, status, text)
	default:
		s.Abandon(malformed)
	}
	if !isStatus { // the text of a status may end like the announcement of a literal
		f.literals[Responses], _, f.goesOn = announcedLiteral(line.ending())
	}
}

func (f *imapFramer) readGreeting(s *Session, tag, status []byte) {
	if string(tag) != "*" || !isOneOf(status, "OK", "PREAUTH") {
		s.Abandon(notWelcome)
		return
	}
	f.greeted = true
	s.record("", Exchange{Pattern: `^\* ` + string(status) + `\b.*\n$`})
}

func (f *imapFramer) readContinuation(s *Session) {
	_, verb, arguments := cutCommand(f.commands.oldest())
	switch {
	case f.input == imapLiteralGrant:
		f.input = imapRest
	case f.input == imapNothing && isOneOf(verb, "AUTHENTICATE"):
		f.recordAuthenticate(s, arguments, `^\+.*\n$`)
		f.input = imapResponse
	case f.input == imapNothing && isOneOf(verb, "IDLE"):
		f.input = imapResponse
	default:
		s.Abandon(imapOutOfOrder)
	}
}

func (f *imapFramer) readUntagged(s *Session, line, first, rest []byte) {
	_, verb, _ := cutCommand(f.commands.oldest())
	count, _ := decimal(first)
	switch {
	case isOneOf(first, "BYE"):
		s.forbid(closing)
	case isOneOf(verb, "SELECT", "EXAMINE"):
		if fact := imapMailboxFact.Find(line); fact != nil && len(f.facts) < longestText {
			f.facts = append(f.facts, responsePattern(fact)...)
		}
		if beginsWith(rest, "EXISTS") {
			f.exists = count
		}
	case beginsWith(rest, "EXISTS") && count != f.exists, beginsWith(rest, "EXPUNGE"), isOneOf(first, "VANISHED"):
		f.changed = true
	}
}

// responsePattern matches any responses up to one with this beginning.
func responsePattern(beginning []byte) string {
	return `(.*\n)*` + regexp.QuoteMeta(string(beginning)) + `.*\n`
}

// complete handles the response that ends a command.
func (f *imapFramer) complete(s *Session, tag, status, text []byte) {
	command := f.commands.oldest()
	oldestTag, verb, arguments := cutCommand(command)
	isOnlyCommand := len(f.commands.lines) == len(command)
	_, _, hasLiteral := announcedLiteral(command)
	hasSentLiteral := hasLiteral && (!isOnlyCommand || f.input != imapLiteralGrant)
	switch {
	case !bytes.Equal(tag, oldestTag):
		s.Abandon(imapOutOfOrder)
	case isOnlyCommand && (f.input == imapRest || f.input == imapResponse): // the client may be sending the rest
		s.Abandon(unsolicited)
	case hasSentLiteral && isOneOf(status, "BAD"): // the server may have read the literal as commands
		s.Abandon(malformed)
	case isOneOf(verb, "STORE"): // even a rejected STORE may have changed some flags
		f.changed = true
	case isOneOf(status, "OK"):
		f.accept(s, verb, arguments, text)
	case isOneOf(verb, "AUTHENTICATE"):
		s.removeKey(keyAttempt)
	case isOneOf(verb, "SELECT", "EXAMINE") && isOneOf(status, "NO"):
		f.unselect(s)
	case isOneOf(verb, "STARTTLS"):
		s.refuseStartTLS()
	case isOneOf(verb, "SELECT", "EXAMINE"): // servers differ in whether BAD closes the previous mailbox
		f.changed = true
	}
	if isOnlyCommand {
		f.input = imapCommand
		f.literals[Requests] = 0
	}
	f.facts = nil
	f.response = emptied(f.response)
	f.commands.pop()
}

// accept handles a command that has succeeded. text follows the OK.
func (f *imapFramer) accept(s *Session, verb, arguments, text []byte) {
	switch {
	case isOneOf(verb, imapStateless...):
	case isOneOf(verb, "RENAME", "DELETE"): // it may have been the selected mailbox
		f.changed = true
	case isOneOf(verb, "LOGIN"):
		s.extend(keyLogin, f.exchange(s, "", nil))
	case isOneOf(verb, "AUTHENTICATE"):
		f.recordAuthenticate(s, arguments, f.exchange(s, "", nil).Pattern)
		s.rename(keyAttempt, keyLogin)
	case isOneOf(verb, "ENABLE"):
		f.hasModSeqs = f.hasModSeqs || imapModSeq.Match(arguments)
		s.extend(keySetting, f.exchange(s, "", nil))
	case isOneOf(verb, "SELECT", "EXAMINE"):
		f.recordSelect(s, text)
	case isOneOf(verb, "CLOSE", "UNSELECT"):
		f.unselect(s)
	case isOneOf(verb, "STARTTLS"):
		s.acceptStartTLS(f.exchange(s, "", nil))
	case isOneOf(verb, "COMPRESS"):
		s.Abandon(imapCompressed)
	case s.rules.keeps(f.commands.answered, f.commands.oldest()):
		s.extend(keyOperator, f.exchange(s, "", nil))
	default:
		s.forbid(unknownCommand)
	}
}

// exchange returns the oldest command with a pattern for its success. before is a pattern for untagged responses, and
// code is the beginning of the text after OK.
func (f *imapFramer) exchange(s *Session, before string, code []byte) Exchange {
	command := f.commands.oldest()
	tag, _ := cutWord(command)
	if _, _, hasLiteral := announcedLiteral(command); hasLiteral {
		s.forbid(imapLiteral)
	}
	if !utf8.Valid(tag) {
		s.forbid(malformed)
	}
	last := bytes.TrimSpace(bytes.Join([][]byte{tag, []byte("OK"), code}, []byte(" ")))
	return Exchange{Request: command, Pattern: "^" + before + responsePattern(last) + "$"}
}

// recordAuthenticate records the step that the server has just accepted. A refused password never reaches this point.
func (f *imapFramer) recordAuthenticate(s *Session, arguments []byte, pattern string) {
	if !beginsWith(arguments, replayableMechanisms...) {
		s.forbid(challenged)
	}
	e := Exchange{Request: f.commands.oldest(), Pattern: pattern}
	if len(f.response) > 0 {
		e.Request = f.response
	}
	s.extend(keyAttempt, e)
}

func (f *imapFramer) recordSelect(s *Session, text []byte) {
	for _, fact := range []string{"EXISTS", "UIDVALIDITY", "UIDNEXT"} {
		if !bytes.Contains(f.facts, []byte(fact)) {
			s.forbid(imapMailboxUnknown)
		}
	}
	f.selected = true
	f.changed = false
	s.record(keyMailbox, f.exchange(s, string(f.facts), imapAccess.Find(text)))
}

func (f *imapFramer) unselect(s *Session) {
	f.selected = false
	s.removeKey(keyMailbox)
}

func (f *imapFramer) opaque(d Direction) int {
	if d == Requests && f.input == imapLiteralGrant {
		return 0
	}
	return f.literals[d]
}

func (f *imapFramer) skip(_ *Session, d Direction, n int) { f.literals[d] -= n }

func (f *imapFramer) activity() ServerActivity {
	if _, verb, _ := cutCommand(f.commands.oldest()); isOneOf(verb, "IDLE") {
		return Blocking
	}
	return executingIf(f.position() == AwaitsResponse)
}

func (f *imapFramer) position() ExchangePosition {
	isWithinCommand := f.input != imapCommand && f.input != imapNothing
	switch {
	case isWithinCommand || f.lines[Requests].length > 0:
		return NeedsClient
	case !f.greeted || !f.commands.isEmpty():
		return AwaitsResponse
	}
	return AtBoundary
}

func (f *imapFramer) obstacle() JoinObstacle {
	_, verb, _ := cutCommand(f.commands.oldest())
	switch {
	case f.selected && f.changed:
		return imapMailboxChanged
	case isOneOf(verb, "IDLE"):
		return imapIdle
	}
	return ""
}

func (f *imapFramer) size() int {
	lines := cap(f.lines[Requests].text) + cap(f.lines[Responses].text)
	return framerOverhead + lines + cap(f.commands.lines) + cap(f.response) + cap(f.facts)
}

func (f *imapFramer) wipe() {
	f.lines[Requests].reset()
	clear(f.commands.lines)
	clear(f.response)
}

func (f *imapFramer) transcode(c *codec.Codec) {
	codec.Number(c, &f.input, imapResponse)
	for d := range f.lines {
		f.lines[d].transcode(c)
		c.Int(&f.literals[d])
	}
	f.commands.transcode(c)
	c.Bytes(&f.response, &f.facts)
	c.Int(&f.exists)
	c.Bool(&f.greeted, &f.goesOn, &f.selected, &f.changed, &f.hasModSeqs)
}
