// Package starttls finds the point at which an SMTP (RFC 3207) or IMAP (RFC 9051, 6.2.1) connection switches to TLS. It does no
// I/O.
//
// The worker parses each conversation several times: once on the client side, and once for each server. All of these parsers
// must agree on which line is the STARTTLS request, even if the servers reply differently or at different times. Only the
// client's bytes therefore determine what is a request, and replies are merely counted. The framers of package session
// interpret replies, so they cannot be used here.
package starttls

import (
	"bytes"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"sttcp/configs"
	"sttcp/proxy/support/ascii"
)

// Phase is a connection's progress towards TLS.
type Phase uint8

// The phases. A refusal leads from Asked back to Commands.
const (
	Commands Phase = iota // the client may ask for TLS
	InMail                // the client is sending the lines of a mail
	Asked                 // the client must wait for the answer to STARTTLS
	Accepted              // the next bytes of both directions belong to TLS
	Opaque                // commands are indistinguishable from data, so STARTTLS is ignored
)

// longestLine is the number of bytes of a line that a Recogniser keeps. No server splits a shorter line into two commands.
const longestLine = 512

// introductions are the commands that a client needs before STARTTLS. They grant access to nothing.
var introductions = map[configs.Protocol][]string{
	configs.ProtocolSMTP: {"EHLO", "HELO", "NOOP", "RSET", "QUIT", "STARTTLS"},
	configs.ProtocolIMAP: {"CAPABILITY", "ID", "NOOP", "LOGOUT", "STARTTLS"},
}

// plainBeginnings match the lines in which all servers find the same verb. Servers disagree on whether a no-break space ends a
// word, and whether an IMAP tag may be empty or quoted. On other lines, a server could see a login where the gateway sees NOOP.
var plainBeginnings = map[configs.Protocol]*regexp.Regexp{
	configs.ProtocolSMTP: regexp.MustCompile(`^ *([[:graph:]]+ |[[:graph:]]*$)`),
	configs.ProtocolIMAP: regexp.MustCompile(`^[^[:^graph:](){%*"\\]+ +[[:alpha:]]+( |$)`),
}

// Recogniser parses the unencrypted beginning of one connection. The input may be split across calls at any point.
type Recogniser struct {
	protocol       configs.Protocol
	phase          Phase
	request, reply []byte // the beginning of each direction's unfinished line
	due            int    // replies that the server owes
	attempts       int
	hasBegunWork   bool
}

// New returns a Recogniser for a new SMTP or IMAP connection.
func New(protocol configs.Protocol) *Recogniser {
	r := &Recogniser{protocol: protocol}
	if protocol == configs.ProtocolSMTP {
		r.due = 1 // the greeting has the form of a reply
	}
	return r
}

// Phase returns the phase after the bytes that were consumed so far.
func (r *Recogniser) Phase() Phase { return r.phase }

// Attempts returns how many times the client has asked for TLS.
func (r *Recogniser) Attempts() int { return r.attempts }

// HasBegunWork reports whether the client has sent more than it needs to start TLS, such as a login or a sender's address.
func (r *Recogniser) HasBegunWork() bool { return r.hasBegunWork || r.phase == Opaque }

// ReadRequests consumes bytes from the client and returns how many it consumed. After STARTTLS, it consumes nothing unless the
// server refuses the command.
func (r *Recogniser) ReadRequests(data []byte) (n int) {
	for part := range bytes.Lines(data) {
		switch r.phase {
		case Asked, Accepted:
			return n
		case Opaque:
			return len(data)
		}
		n += len(part)
		if line := collect(&r.request, part); line != nil {
			r.phase = r.readRequest(line)
		} else if r.phase == Commands && len(r.request) == longestLine {
			r.phase = Opaque
		}
	}
	return n
}

// ReadReplies consumes bytes from the server and returns how many it consumed. It stops after the reply that accepts STARTTLS.
func (r *Recogniser) ReadReplies(data []byte) (n int) {
	for part := range bytes.Lines(data) {
		switch r.phase {
		case Accepted:
			return n
		case Opaque:
			return len(data)
		}
		n += len(part)
		if line := collect(&r.reply, part); line != nil {
			r.phase = r.readReply(line)
		}
	}
	return n
}

// collect adds a part to an unfinished line. If the part ends the line, it returns the line's beginning, and otherwise nil.
func collect(unfinished *[]byte, part []byte) (line []byte) {
	room := longestLine - len(*unfinished)
	*unfinished = append(*unfinished, part[:min(len(part), room)]...)
	if !bytes.HasSuffix(part, []byte("\n")) {
		return nil
	}
	line = *unfinished
	*unfinished = line[:0]
	return line
}

// readRequest returns the phase after a line from the client.
func (r *Recogniser) readRequest(line []byte) Phase {
	if r.phase == InMail {
		if string(line) != ".\r\n" {
			return InMail
		}
		r.due++
		return Commands
	}
	text, isWhole := strings.CutSuffix(string(line), "\n")
	text = strings.TrimSuffix(text, "\r")
	if !isWhole || strings.ContainsFunc(text, unicode.IsControl) { // servers disagree about where such a command ends
		return Opaque
	}
	if !plainBeginnings[r.protocol].MatchString(text) {
		return Opaque
	}
	r.due++
	isIMAP := r.protocol == configs.ProtocolIMAP
	verb, afterTag := firstWords(text)
	if isIMAP {
		verb = afterTag
	}
	isIntroduction := slices.Contains(introductions[r.protocol], verb)
	r.hasBegunWork = r.hasBegunWork || !isIntroduction
	switch {
	case isIMAP && strings.HasSuffix(strings.TrimRight(text, " "), "}"): // only the server knows whether the announced literal follows
		return Opaque
	case isIMAP && !isIntroduction && verb != "LOGIN": // its replies may have literals, and STARTTLS must precede the login
		return Opaque
	case verb == "BDAT": // only the server knows whether it will treat the next bytes as mail data
		return Opaque
	case verb == "DATA":
		return InMail
	case verb == "STARTTLS":
		r.attempts++
		return Asked
	}
	return Commands
}

// readReply returns the phase after a line from the server.
func (r *Recogniser) readReply(line []byte) Phase {
	first, second := firstWords(string(line))
	endsReply, isConsent := len(first) == len("220"), first == "220" // in other lines, a hyphen follows the code
	if r.protocol == configs.ProtocolIMAP {
		endsReply, isConsent = first != "*" || second == "BAD", second == "OK" // "* BAD" answers a command with an invalid tag
	}
	if !endsReply {
		return r.phase
	}
	r.due = max(r.due-1, 0)
	switch {
	case r.phase != Asked || r.due > 0:
		return r.phase
	case isConsent:
		return Accepted
	}
	return Commands
}

// firstWords returns the first two words of a line in upper case. A missing word is empty.
func firstWords(line string) (first, second string) {
	words := append(ascii.Fields(ascii.ToUpper(line)), "", "")
	return words[0], words[1]
}
