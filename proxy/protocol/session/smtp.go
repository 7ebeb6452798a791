package session

import (
	"bytes"
	"regexp"
	"unicode"
	"unicode/utf8"

	"sttcp/proxy/protocol/codec"
)

const keyHello = "hello"

// smtpInputState describes what the client is expected to send next.
type smtpInputState uint8

const (
	smtpCommand  smtpInputState = iota
	smtpNothing                 // the client must wait for the reply to DATA, AUTH or STARTTLS (RFC 2920, 3.1)
	smtpResponse                // a line within AUTH
	smtpMail                    // the lines after DATA
)

// smtpFramer parses SMTP (RFC 5321). Its journal holds EHLO, and a login with PLAIN or LOGIN.
type smtpFramer struct {
	smtpDialogue
	input smtpInputState
	// response is the client's latest line within AUTH, or its current line of a mail. AUTH or DATA stays in the queue
	// until its last reply.
	response      messageExcerpt
	chunk         int // bytes to the end of the data after BDAT (RFC 3030)
	inTransaction bool
}

func newSMTP(*Config) framer { return &smtpFramer{} }

func (f *smtpFramer) read(s *Session, d Direction, data []byte) (n int) {
	isClientsTurn := f.input == smtpResponse || f.input == smtpMail
	switch {
	case d == Responses && isClientsTurn:
		s.Abandon(unsolicited)
	case d == Responses:
		n = f.readReply(s, data, f.handleReply)
	case f.chunk > 0:
		n = min(len(data), f.chunk)
		f.chunk -= n
	case f.input == smtpNothing:
		s.Abandon(outOfTurn)
	case f.input == smtpMail:
		n = f.readMail(s, data)
	case f.input == smtpResponse:
		var complete bool
		n, complete = f.response.addUntil("\n", data, longestText)
		if complete {
			f.input = smtpNothing
		}
	default:
		var complete bool
		n, complete = f.readCommand(s, data)
		if complete {
			f.beginCommand(s)
			f.command.reset()
		}
	}
	return n
}

func (f *smtpFramer) beginCommand(s *Session) {
	switch verb, argument := cutWord(f.command.text); {
	case bytes.ContainsFunc(verb, unicode.IsControl): // a server might treat it as the end of a verb such as BDAT
		s.Abandon(malformed)
	case isOneOf(verb, "DATA", "AUTH", "STARTTLS"):
		f.input = smtpNothing
	case isOneOf(verb, "BDAT"):
		size, _ := cutWord(argument)
		var ok bool
		if f.chunk, ok = decimal(size); !ok {
			s.Abandon(malformed)
		}
	}
}

// readMail consumes at most one line of a mail. It rejects a bare CR or LF, because servers disagree on whether a dot next to
// it ends the mail.
func (f *smtpFramer) readMail(s *Session, data []byte) int {
	const end = ".\r\n"
	line := &f.response
	afterCR := line.endsWith("\r")
	n, complete := line.addUntil("\n", data, len(end))
	text := bytes.TrimSuffix(data[:n], []byte("\n"))
	hasLoneCR := afterCR && len(text) > 0 || bytes.IndexByte(bytes.TrimSuffix(text, []byte("\r")), '\r') >= 0
	if hasLoneCR || complete && !line.endsWith("\r\n") {
		s.Abandon(malformed)
	}
	if complete {
		if string(line.text) == end {
			f.input = smtpCommand // keep the line until the reply, to mark the mail as complete
			return n
		}
		line.reset()
	}
	return n
}

func (f *smtpFramer) handleReply(s *Session, code int) {
	const continueLogin, startMail = 334, 354
	verb, argument := cutWord(f.commands.oldest())
	isOnlyCommand := len(f.commands.lines) == len(f.commands.oldest())
	accepted := code/100 == replyPositive
	switch {
	case isOneOf(verb, "DATA") && code == startMail && f.response.length == 0:
		f.input = smtpMail
		return
	case isOneOf(verb, "AUTH") && code == continueLogin:
		f.recordLogin(s, argument)
		f.input = smtpResponse
		f.response.reset()
		return
	case code/100 == replyPreliminary || code/100 == replyIntermediate:
		s.Abandon(malformed)
	case isOneOf(verb, "DATA"): // a refusal of the command itself leaves the transaction open
		f.inTransaction = f.inTransaction && f.response.length == 0
	case isOneOf(verb, "BDAT") && (!accepted || isOnlyCommand && f.chunk > 0): // the server may have read the data as commands
		s.Abandon(malformed)
	case isOneOf(verb, "AUTH") && !accepted:
		s.removeKey(keyAttempt)
	case isOneOf(verb, "STARTTLS") && !accepted:
		s.refuseStartTLS()
	case accepted:
		f.accept(s, verb, argument)
	}
	if isOnlyCommand {
		f.input = smtpCommand
	}
	f.response.reset()
	f.commands.pop()
}

// accept handles a command with a positive reply.
func (f *smtpFramer) accept(s *Session, verb, argument []byte) {
	switch {
	case isOneOf(verb, "RCPT", "NOOP", "VRFY", "EXPN", "HELP", "ETRN", "QUIT"):
	case isOneOf(verb, "MAIL"):
		f.inTransaction = true
	case isOneOf(verb, "RSET"):
		f.inTransaction = false
	case isOneOf(verb, "BDAT"):
		_, marker := cutWord(argument)
		f.inTransaction = !isOneOf(marker, "LAST")
	case isOneOf(verb, "EHLO", "HELO"):
		f.inTransaction = false
		f.recordHello(s)
	case isOneOf(verb, "AUTH"):
		f.recordLogin(s, argument)
		s.rename(keyAttempt, keyLogin)
	case isOneOf(verb, "STARTTLS"):
		f.inTransaction = false
		s.acceptStartTLS(f.exchange())
	case isOneOf(verb, "LHLO", "TURN", "ATRN"): // LMTP has several replies to a mail; the others swap the roles
		s.Abandon(unknownCommand)
	default:
		f.acceptUnknown(s)
	}
}

// recordHello records EHLO or HELO, so that a joining server must offer the same extensions. The reply's first line may
// differ, because it contains the server's name.
func (f *smtpFramer) recordHello(s *Session) {
	_, extensions, _ := bytes.Cut(f.reply.text, []byte("\n"))
	e := f.exchange()
	switch {
	case f.reply.isCut():
		s.forbid(tooLong)
	case !utf8.Valid(extensions):
		s.forbid(malformed)
	case len(extensions) > 0:
		e.Pattern = `^250-.*\n` + regexp.QuoteMeta(string(extensions)) + `$`
	}
	s.extendUnlessRepeated(keyHello, e)
}

// recordLogin records the step of AUTH that the server has just accepted. It is never called for a rejected password.
func (f *smtpFramer) recordLogin(s *Session, argument []byte) {
	e := f.exchange()
	if f.response.length > 0 {
		e.Request = f.response.text
	}
	switch {
	case !beginsWith(argument, replayableMechanisms...):
		s.forbid(challenged)
	case f.response.isCut():
		s.forbid(tooLong)
	}
	s.extend(keyAttempt, e)
}

func (f *smtpFramer) opaque(d Direction) int {
	if d == Requests {
		return f.chunk
	}
	return 0
}

func (f *smtpFramer) skip(_ *Session, _ Direction, n int) { f.chunk -= n }

func (f *smtpFramer) activity() ServerActivity {
	return executingIf(f.position() == AwaitsResponse)
}

func (f *smtpFramer) position() ExchangePosition {
	if f.chunk > 0 || f.input == smtpResponse || f.input == smtpMail {
		return NeedsClient
	}
	return f.positionIf(f.inTransaction)
}

func (f *smtpFramer) size() int { return f.smtpDialogue.size() + cap(f.response.text) }

func (f *smtpFramer) wipe() {
	f.smtpDialogue.wipe()
	f.response.reset()
}

func (f *smtpFramer) transcode(c *codec.Codec) {
	f.smtpDialogue.transcode(c)
	codec.Number(c, &f.input, smtpMail)
	f.response.transcode(c)
	c.Int(&f.chunk)
	c.Bool(&f.inTransaction)
}
