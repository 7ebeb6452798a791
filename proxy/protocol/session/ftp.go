package session

import (
	"bytes"
	"path"
	"regexp"

	"sttcp/proxy/protocol/codec"
)

const (
	ftpDuringTransfer Obstacle = "it has changed its session during a transfer"
	ftpDirectoryGone  Obstacle = "it has renamed or removed a directory that it had entered" // until a CWD with an absolute path
)

const codeSuperfluous = 202 // the server did not need the command

// The keys of FTP's exchanges in the journal.
const (
	keyDirectory = "cwd"
	keyType      = "type"
)

var (
	ftpTransfers = []string{"RETR", "STOR", "STOU", "APPE", "LIST", "NLST", "MLSD"}
	// ftpStateless are the commands that leave nothing in the session.
	ftpStateless = []string{
		"NOOP", "PWD", "XPWD", "SIZE", "MDTM", "MLST", "STAT", "SYST", "FEAT", "HELP", "QUIT", "ABOR", "CLNT", "AVBL",
		"DELE", "MKD", "XMKD", "RMD", "XRMD", "RNTO", "MFMT", "MFCT", "MFF", "XCRC", "XMD5", "XSHA1", "XSHA256",
	}
	// ftpSettings change the session and no data.
	ftpSettings = []string{"OPTS", "LANG", "STRU", "HOST"}
	// ftpChallenge matches a reply to USER that asks for a one-time password (RFC 2289).
	ftpChallenge = regexp.MustCompile(`(?i)otp|s/key|challenge|one.time`)
)

// ftpLogin is how far a client has come with its login.
type ftpLogin uint8

const (
	ftpNotLoggedIn ftpLogin = iota
	ftpLoggingIn            // the server waits for PASS or ACCT
	ftpLoggedIn
)

// ftpFramer follows FTP's control connection (RFC 959). Its journal has the login, the directory and the settings.
type ftpFramer struct {
	dialogue
	login         ftpLogin
	prepared      bool // a command such as PASV has prepared a transfer
	restarts      bool // REST has set the position for the next transfer
	renaming      bool // RNFR waits for RNTO
	transferring  bool // a preliminary reply has begun a transfer, and some command has been unanswered ever since
	directoryGone bool // the journal's CWD commands may no longer lead to the current directory
}

func newFTP(*Rules) framer { return &ftpFramer{} }

func (f *ftpFramer) read(s *Session, d Direction, data []byte) int {
	if d == Responses {
		return f.readReply(s, data, f.handleReply)
	}
	n, complete := f.readCommand(s, data)
	if complete {
		f.command.reset()
	}
	return n
}

func (f *ftpFramer) handleReply(s *Session, code int) {
	verb, argument := cutWord(f.commands.oldest())
	class := code / 100
	if class == replyPreliminary {
		f.transferring = true
		return
	}
	accepted := class == replyPositive || class == replyIntermediate
	switch {
	case isOneOf(verb, ftpTransfers...):
		if accepted || f.transferring { // after a refusal the client may use the same data connection for another file
			f.prepared = false
			f.restarts = f.restarts && isOneOf(verb, "LIST", "NLST", "MLSD") // vsftpd keeps the position for the next file
		}
	case f.transferring && !isOneOf(verb, ftpStateless...): // its reply may have overtaken that of the transfer
		s.Abandon(ftpDuringTransfer)
	case isOneOf(verb, "USER", "PASS", "ACCT"):
		f.handleLogin(s, verb, code)
	case accepted:
		f.accept(s, verb, argument)
	}
	if isOneOf(verb, "RNTO") {
		f.renaming = false
	}
	f.commands.pop()
	f.transferring = f.transferring && !f.commands.isEmpty()
}

// handleLogin records a password only after the server has accepted it.
func (f *ftpFramer) handleLogin(s *Session, verb []byte, code int) {
	const needsPassword, needsAccount = 331, 332
	if f.login == ftpLoggedIn {
		isHarmless := isOneOf(verb, "PASS") && code/100 != replyIntermediate || code == codeSuperfluous
		if !isHarmless {
			s.forbid(secondLogin)
		}
		return
	}
	if isOneOf(verb, "USER") || code/100 > replyIntermediate {
		s.removeKey(keyLogin)
	}
	isOrdinaryStep := isOneOf(verb, "USER") && code == needsPassword || code == needsAccount
	switch {
	case code/100 > replyIntermediate:
		f.login = ftpNotLoggedIn
	case code == codeSuperfluous:
	case code/100 == replyPositive:
		f.login = ftpLoggedIn
		s.extend(keyLogin, f.exchange())
	case !isOrdinaryStep || f.reply.isCut() || ftpChallenge.Match(f.reply.text):
		f.login = ftpLoggingIn
		s.forbid(challenged)
	default: // the reply must be equal, so that an unknown challenge ends a replay before the password
		f.login = ftpLoggingIn
		s.extend(keyLogin, Exchange{Request: f.commands.oldest(), Response: f.reply.text})
	}
}

// accept handles a command that the server has accepted.
func (f *ftpFramer) accept(s *Session, verb, argument []byte) {
	if isOneOf(verb, "RNFR", "RNTO", "RMD", "XRMD", "DELE") && mayHaveEntered(s, argument) {
		f.directoryGone = true
	}
	switch {
	case isOneOf(verb, ftpStateless...), isOneOf(verb, "SITE") && beginsWith(argument, "CHMOD", "UTIME", "HELP"):
	case isOneOf(verb, "EPSV") && isOneOf(argument, "ALL"), isOneOf(verb, "MODE") && isOneOf(argument, "S", "Z"),
		isOneOf(verb, "SITE") && beginsWith(argument, "UMASK"), isOneOf(verb, ftpSettings...):
		s.extendUnlessRepeated(keySetting, f.exchange())
	case isOneOf(verb, "PASV", "EPSV", "PORT", "EPRT", "PRET", "ALLO"):
		f.prepared = f.prepared || f.code != codeSuperfluous
	case isOneOf(verb, "REST"):
		f.restarts = string(argument) != "0"
	case isOneOf(verb, "RNFR"):
		f.renaming = true
	case isOneOf(verb, "TYPE"):
		if !s.repeats(keyType, f.commands.oldest()) {
			s.record(keyType, f.exchange())
		}
	case isOneOf(verb, "CWD", "XCWD") && bytes.HasPrefix(argument, []byte("/")):
		if f.directoryGone { // a running join may be in the former directory of this name
			s.removeKey(keyDirectory)
			f.directoryGone = false
		}
		if !s.repeats(keyDirectory, f.commands.oldest()) {
			s.record(keyDirectory, f.exchange())
		}
	case isOneOf(verb, "CWD", "XCWD", "CDUP", "XCUP"): // it depends on all changes since the last absolute one
		s.extend(keyDirectory, f.exchange())
	case isOneOf(verb, "AUTH"):
		s.Abandon(encrypted)
	default:
		f.acceptUnknown(s)
	}
}

// mayHaveEntered reports whether the base name of a path occurs in one of the journal's CWD commands. If so, renaming or
// removing that path may break the replay.
func mayHaveEntered(s *Session, name []byte) bool {
	last := []byte(path.Base(string(name)))
	for _, e := range s.journal.exchanges {
		if e.key != keyDirectory {
			continue
		}
		_, directory := cutWord(e.Request)
		for part := range bytes.SplitSeq(directory, []byte("/")) {
			if bytes.EqualFold(part, last) || isOneOf(last, ".", "..") {
				return true
			}
		}
	}
	return false
}

func (f *ftpFramer) obstacle() Obstacle {
	if f.directoryGone {
		return ftpDirectoryGone
	}
	return ""
}

func (f *ftpFramer) opaque(Direction) int { return 0 }

func (f *ftpFramer) skip(*Session, Direction, int) {}

func (f *ftpFramer) activity() Activity {
	verb, _ := cutWord(f.commands.oldest())
	if f.transferring || isOneOf(verb, "PASS") { // servers delay the reply to a wrong password
		return Blocking
	}
	return executingIf(!f.commands.isEmpty())
}

func (f *ftpFramer) position() Position {
	return f.positionIf(f.login == ftpLoggingIn || f.prepared || f.restarts || f.renaming)
}

func (f *ftpFramer) transcode(c *codec.Codec) {
	f.dialogue.transcode(c)
	codec.Number(c, &f.login, ftpLoggedIn)
	c.Bool(&f.prepared, &f.restarts, &f.renaming, &f.transferring, &f.directoryGone)
}
