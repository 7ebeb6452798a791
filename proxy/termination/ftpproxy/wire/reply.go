package wire

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

const (
	// longestReply is the length of the longest reply in bytes. A reply to STAT can list a directory.
	longestReply = 4 << 20
	// longestUnsplit is the length up to which neither TCP nor a Reader's buffer splits what a server sends in a single write.
	longestUnsplit = 400

	codeLength = 3
)

// Reply is a whole reply without its last line break, or Lost.
type Reply string

// Lost stands for the reply of a server whose connection has ended.
const Lost Reply = ""

// ReplyClass is the first digit of a reply's code (RFC 959, 4.2).
type ReplyClass uint8

// The classes of replies.
const (
	NoReply ReplyClass = iota
	Preliminary
	Completion
	Intermediate
	TransientFailure
	PermanentFailure
)

// Class returns the reply's class.
func (r Reply) Class() ReplyClass {
	if r == Lost {
		return NoReply
	}
	return ReplyClass(r[0] - '0')
}

// Has reports whether the reply has the given code, such as "226".
func (r Reply) Has(code string) bool { return strings.HasPrefix(string(r), code) }

// IsPositive reports whether the server accepted the command.
func (r Reply) IsPositive() bool { return r != Lost && !r.IsNegative() }

// IsNegative reports whether the server refused the command or failed to execute it.
func (r Reply) IsNegative() bool { return r.Class() >= TransientFailure }

// AnnouncesClose reports whether the server is about to close the control connection of its own accord.
func (r Reply) AnnouncesClose() bool { return r.Has("421") }

// IsMultiline reports whether the reply has several lines.
func (r Reply) IsMultiline() bool { return strings.Contains(string(r), "\n") }

// WithTextOf returns the reply with an additional first line, which has the text of another reply's first line.
func (r Reply) WithTextOf(other Reply) Reply {
	line, _, _ := strings.Cut(string(other), "\n")
	text := strings.TrimSuffix(line[min(len(line), codeLength+1):], "\r")
	return r[:codeLength] + "-" + Reply(text) + "\r\n" + r
}

// CompletesLogin reports whether the user is logged in after this reply to a command with this verb. USER and PASS may end the
// login with any completion code (RFC 959, 6). A 202 to ACCT only means that the server has no accounts.
func (r Reply) CompletesLogin(verb string) bool {
	return r.Has("230") || r.Class() == Completion && (verb == "USER" || verb == "PASS")
}

// IsTimeout reports whether the server is closing an idle session. Only the text distinguishes this from a server shutdown.
func (r Reply) IsTimeout() bool { return r.AnnouncesClose() && timeout.MatchString(string(r)) }

// IsOverload reports whether the server has run out of a resource, such as sessions or ports. ProFTPD reports this by refusing
// the login.
func (r Reply) IsOverload() bool {
	return r.Class() == TransientFailure || r.Has("530") && limitReached.MatchString(string(r))
}

// IsFileTime reports whether a reply to MDTM returns a file's time (RFC 3659, 3.1), which means that the server did not set the
// time.
func (r Reply) IsFileTime() bool { return fileTime.MatchString(string(r)) }

// OnlyInforms reports whether a positive reply means that the server executed nothing: the command is superfluous or
// incomplete, or merely asked for a status or for help (RFC 959, 4.2.1).
func (r Reply) OnlyInforms() bool {
	return r.Class() == Intermediate || slices.ContainsFunc([]string{"202", "211", "212", "214", "215"}, r.Has)
}

// IsNoSuchFile reports whether a file is missing. Only the text distinguishes this from a permission error.
func (r Reply) IsNoSuchFile() bool { return r.Has("550") && !denial.MatchString(string(r)) }

var (
	firstLine    = regexp.MustCompile(`^[1-5]\d\d[ \r\n-]`)
	timeout      = regexp.MustCompile(`(?i)timed? ?out`)
	limitReached = regexp.MustCompile(`(?i)maximum|too many`)
	fileTime     = regexp.MustCompile(`^213 [\d.]+$`)
	denial       = regexp.MustCompile(`(?i)denied|not permitted|not allowed|privilege`)
	quoted       = regexp.MustCompile(`(?m)^257[ -]"([^\x00\n]+)"`)
	quotedLater  = regexp.MustCompile(`(?m)^257[ -][^"\n]*"([^\x00\n]+)"`) // words precede the name
)

var (
	errNoReply   = errors.New("the text is not an FTP reply")
	errLongReply = fmt.Errorf("the reply is longer than %d bytes", longestReply)
)

// Reply returns the next reply with all its lines (RFC 959, 4.2). After an error, the connection is of no further use.
func (r *Reader) Reply() (Reply, error) {
	var text []byte
	r.consumed = 0
	for lineStart := 0; len(text) < longestReply; {
		longer, err := r.appendLine(text, longestReply)
		text = withoutOptions(longer)
		switch line := text[lineStart:]; {
		case err != nil:
			return Lost, err
		case len(bytes.Trim(text, "\r\n")) == 0: // some servers send an empty line after a reply
			text = text[:0]
		case !firstLine.Match(text):
			return Lost, errNoReply
		case bytes.HasPrefix(line, text[:codeLength]) && line[codeLength] <= ' ':
			return Reply(bytes.TrimRight(text, "\r\n")), nil
		}
		lineStart = len(text)
	}
	return Lost, errLongReply
}

// ReplyMayContinue reports whether the last reply may have ended at a line break within a file's name. The rest of the
// server's line has then either arrived too, or was split off because the line is long.
func (r *Reader) ReplyMayContinue() bool { return r.HasMore() || r.consumed > longestUnsplit }

// Directories returns the arguments of CWD that may lead to the path in a reply to PWD (RFC 959, appendix II). Most paths have
// only one spelling. However, Pure-FTPd does not escape quotes by doubling them, and the byte 0xFF is doubled in vsftpd's
// replies and in ProFTPD's commands.
func (r Reply) Directories() (spellings []string) {
	match := quoted.FindStringSubmatch(string(r))
	if match == nil {
		match = quotedLater.FindStringSubmatch(string(r))
	}
	if match == nil {
		return nil
	}
	text := match[1]
	if strings.HasSuffix(text, "\r") { // it would be taken as part of the line break
		text += "/"
	}
	for _, name := range []string{strings.ReplaceAll(text, `""`, `"`), text} {
		for _, each := range []string{strings.ReplaceAll(name, "\xff\xff", "\xff"), name, strings.ReplaceAll(name, "\xff", "\xff\xff")} {
			if ParseCommand("CWD "+each).Kind() == Directory && !slices.Contains(spellings, each) {
				spellings = append(spellings, each)
			}
		}
	}
	return spellings
}

// Features turns a server's reply to FEAT (RFC 2389) into the gateway's reply. A gateway without TLS still lists the server's
// security commands. Otherwise lftp would not ask for TLS, and would send its password in the clear.
func Features(ofServer Reply, hasTLS bool) Reply {
	lines := strings.Split(strings.ReplaceAll(string(ofServer), "\r\n", "\n"), "\n")
	if ofServer.Class() != Completion || len(lines) == 1 {
		if !hasTLS || ofServer == Lost {
			return ofServer
		}
		lines = []string{"211-Features:", "211 End"}
	}
	lines = slices.DeleteFunc(lines, func(line string) bool {
		kind := ParseCommand(strings.TrimSpace(line)).Kind()
		return kind == Unsupported || kind == Security && hasTLS
	})
	if hasTLS {
		lines = slices.Insert(lines, 1, " AUTH TLS", " PBSZ", " PROT") // RFC 4217, 6
	}
	return Reply(strings.Join(lines, "\r\n"))
}
