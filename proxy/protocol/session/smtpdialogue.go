package session

import (
	"bytes"
	"fmt"

	"sttcp/proxy/protocol/codec"
)

// smtpDialogue parses the basic structure of SMTP: a greeting, command lines, and a numbered reply to each command (RFC 5321, 4.2).
type smtpDialogue struct {
	greeted  bool
	command  messageExcerpt // the client's current line
	commands commandQueue
	line     messageExcerpt // the server's current line
	reply    messageExcerpt // including that line
	code     int            // code of the current reply; 0 until its first line is complete
}

// The reply codes that begin and end a session.
const (
	codeReady        = 220
	codeClosing      = 221
	codeShuttingDown = 421
)

// The classes of replies, by the first digit of their codes.
const (
	replyPreliminary  = 1
	replyPositive     = 2
	replyIntermediate = 3
)

// readCommand consumes at most one line. A complete line is also added to the queue, and the caller must reset d.command.
func (d *smtpDialogue) readCommand(s *Session, data []byte) (n int, complete bool) {
	n, complete = d.command.addUntil("\n", data, longestText)
	if !complete {
		return n, false
	}
	line := d.command.text
	isWellFormed := bytes.IndexByte(line, '\r') == len(line)-len("\r\n") && isLetter(line[0])
	if !isWellFormed && !d.command.isCut() {
		s.Abandon(malformed) // servers disagree about empty lines, bare CR or LF, and Telnet commands
		return n, false
	}
	d.commands.push(s, &d.command)
	return n, s.framer != nil
}

func isLetter(c byte) bool { return 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' }

// readReply consumes at most one line. If the line ends a reply, it calls handle with the reply's code. The greeting is not
// passed on.
func (d *smtpDialogue) readReply(s *Session, data []byte, handle func(s *Session, code int)) int {
	if !d.awaitsReply() {
		s.Abandon(unsolicited)
		return 0
	}
	const codeSize = 3
	n, complete := d.line.addUntil("\n", data, codeSize+1)
	if d.reply.add(data[:n], longestText); !complete {
		return n
	}
	code, separator := 0, byte(0)
	if len(d.line.text) > codeSize {
		code, _ = decimal(d.line.text[:codeSize])
		separator = d.line.text[codeSize]
	}
	d.line.reset()
	isLast := separator == ' ' || separator == '\r'
	if d.code == 0 {
		d.code = code
		if code < 100 || code > 599 || !isLast && separator != '-' {
			s.Abandon(malformed)
			return n
		}
	}
	if isLast && code == d.code {
		d.endReply(s, handle)
	}
	return n
}

func (d *smtpDialogue) endReply(s *Session, handle func(s *Session, code int)) {
	if d.code == codeClosing || d.code == codeShuttingDown {
		s.forbid(closing)
	}
	switch {
	case d.greeted:
		handle(s, d.code)
	case d.code == codeReady:
		d.greeted = true
		s.record("", Exchange{Pattern: replyPattern(d.code)})
	case d.code/100 != replyPreliminary:
		s.Abandon(notWelcome)
	}
	d.code = 0
	d.reply.reset()
}

// replyPattern matches any reply with the given code. The text is ignored, because it may contain the name of the server or the
// time.
func replyPattern(code int) string { return fmt.Sprintf(`^(%d-(.*\n)+)?%[1]d[ \r].*\n$`, code) }

// exchange returns the oldest command with the code of the current reply.
func (d *smtpDialogue) exchange() Exchange {
	return Exchange{Request: d.commands.oldest(), Pattern: replyPattern(d.code)}
}

// acceptUnknown handles a command that the server accepted but the framer does not recognize.
func (d *smtpDialogue) acceptUnknown(s *Session) {
	if d.code/100 == replyPositive && s.rules.keeps(d.commands.answered, d.commands.oldest()) {
		s.extend(keyOperator, d.exchange())
	} else {
		s.forbid(unknownCommand)
	}
}

func (d *smtpDialogue) awaitsReply() bool { return !d.greeted || !d.commands.isEmpty() }

// positionIf returns the position. isOpen means that a sequence of commands is unfinished, such as a login or a mail.
func (d *smtpDialogue) positionIf(isOpen bool) ExchangePosition {
	switch {
	case d.command.length > 0:
		return NeedsClient
	case d.awaitsReply():
		return AwaitsResponse
	case isOpen:
		return NeedsClient
	}
	return AtBoundary
}

func (d *smtpDialogue) obstacle() JoinObstacle { return "" }

func (d *smtpDialogue) size() int {
	return framerOverhead + cap(d.command.text) + cap(d.commands.lines) + cap(d.reply.text)
}

func (d *smtpDialogue) wipe() {
	d.command.reset()
	clear(d.commands.lines)
}

func (d *smtpDialogue) transcode(c *codec.Codec) {
	c.Bool(&d.greeted)
	d.command.transcode(c)
	d.commands.transcode(c)
	d.line.transcode(c)
	d.reply.transcode(c)
	codec.Number(c, &d.code, 599)
}
