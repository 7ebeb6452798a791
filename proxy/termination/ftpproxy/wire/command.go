// Package wire parses and classifies the commands and replies of FTP (RFC 959). It has no goroutine, socket or clock.
package wire

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"regexp"
	"strings"

	"sttcp/proxy/support/ascii"
)

// LongestCommand is the length of the longest command in bytes, with its line break. It is below the limits of the common
// servers, which might otherwise parse the rest of a line as another command.
const LongestCommand = 4000

// Command is a line from a client. The zero value stands for a malformed line.
type Command struct {
	Verb     string // in upper case
	Argument string
}

// String returns the command without its line break.
func (c Command) String() string {
	if c.Argument == "" {
		return c.Verb
	}
	return c.Verb + " " + c.Argument
}

// Subcommand returns the first word of the argument in upper case, such as CHMOD of SITE CHMOD.
func (c Command) Subcommand() string {
	word, _ := cutWord(c.Argument)
	return ParseCommand(word).Verb
}

// cutWord returns the first word of text, and what follows the space after that word.
func cutWord(text string) (word, rest string) {
	text = strings.TrimLeft(text, ascii.Spaces)
	if i := strings.IndexAny(text, ascii.Spaces); i >= 0 {
		return text[:i], text[i+1:]
	}
	return text, ""
}

// ParseCommand parses a line without its line break. A line is malformed if a server might parse it as a different command than
// the gateway does.
func ParseCommand(line string) Command {
	verb, argument, _ := strings.Cut(line, " ")
	if !plainVerb.MatchString(verb) || strings.ContainsAny(argument, "\x00\n") {
		return Command{}
	}
	for _, afterCR := range strings.Split(argument, "\r")[1:] {
		if word, _ := cutWord(string(withoutSignals([]byte(afterCR)))); kinds[strings.ToUpper(word)] != Unknown {
			return Command{}
		}
	}
	return Command{strings.ToUpper(verb), argument}
}

var plainVerb = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9]{0,15}$`)

// Reader reads one direction of a control connection.
type Reader struct {
	in         *bufio.Reader
	isSkipping bool // the current line is too long
	consumed   int  // bytes since the beginning of the last reply
}

// NewReader returns a Reader. Its buffer is small, because most sessions are idle.
func NewReader(in io.Reader) *Reader { return &Reader{in: bufio.NewReaderSize(in, LongestCommand/8)} }

// appendLine appends the next line to text. It returns bufio.ErrBufferFull if text reaches limit before the line ends.
func (r *Reader) appendLine(text []byte, limit int) ([]byte, error) {
	for {
		piece, err := r.in.ReadSlice('\n')
		text = append(text, piece...)
		r.consumed += len(piece)
		if !errors.Is(err, bufio.ErrBufferFull) || len(text) >= limit {
			return text, err
		}
	}
}

// HasMore reports whether the Reader has read beyond the last message.
func (r *Reader) HasMore() bool { return r.in.Buffered() > 0 }

// Command returns the next command, or the connection's error. It skips empty lines. A line that is too long is malformed, and
// is returned at once, because it may never end.
func (r *Reader) Command() (Command, error) {
	for {
		line, err := r.appendLine(nil, LongestCommand)
		wasSkipping := r.isSkipping
		r.isSkipping = errors.Is(err, bufio.ErrBufferFull)
		line = bytes.TrimRight(withoutSignals(line), "\r\n")
		switch {
		case err != nil && !r.isSkipping:
			return Command{}, err
		case wasSkipping:
		case r.isSkipping:
			return Command{}, nil
		case len(line) > 0:
			return ParseCommand(string(line)), nil
		}
	}
}

// Telnet command bytes (RFC 854).
const (
	firstSignal        = 0xf0
	will               = 0xfb
	interpretAsCommand = 0xff
)

// withoutOptions removes the Telnet options at the start of text. ProFTPD sends them if a command contains any.
func withoutOptions(text []byte) []byte {
	const length = 3
	for len(text) > length && text[0] == interpretAsCommand && text[1] >= will && text[1] != interpretAsCommand {
		text = text[length:]
	}
	return text
}

// withoutSignals removes the Telnet signals that precede ABOR (RFC 959, 4.1.3).
func withoutSignals(line []byte) []byte {
	for len(line) > 0 && line[0] >= firstSignal {
		line = line[1:]
	}
	return line
}

// CommandKind classifies a command by its effect, which determines which servers must execute it.
type CommandKind uint8

// The kinds of commands.
const (
	Unknown     CommandKind = iota // the gateway cannot tell what it does
	Write                          // it may change files; includes all unknown SITE subcommands
	Upload                         // a write with a data connection
	Read                           // it changes neither files nor the session
	Download                       // a read with a data connection
	Setting                        // it changes only the session
	Login                          // it belongs to the login
	Security                       // it negotiates TLS (RFC 4217)
	Directory                      // it changes the working directory
	Passive                        // the client will open the next data connection
	Active                         // the gateway must open the next data connection
	Prefix                         // it is the first half of a later command
	Unsupported                    // it would hide the session from the gateway
	Malformed
)

var kinds = func() map[string]CommandKind {
	byName := map[string]CommandKind{"": Malformed}
	for kind, names := range map[CommandKind]string{
		Write:  "DELE,RNTO,MKD,XMKD,RMD,XRMD,RMDA,MFMT,MFCT,MFF,SITE",
		Upload: "STOR,APPE,STOU",
		Read: "NOOP,PWD,XPWD,SIZE,MDTM,MLST,STAT,SYST,FEAT,HELP,QUIT,ABOR,CLNT,CSID,AVBL,DSIZ,ALLO,PRET," +
			"HASH,MD5,MMD5,XCRC,XMD5,XSHA,XSHA1,XSHA256,XSHA512,SITE HELP,SITE TIME,SITE ZONE,SITE WHO,SITE QUOTA,SITE ALIAS",
		Download:    "RETR,LIST,NLST,MLSD",
		Setting:     "TYPE,MODE,STRU,OPTS,LANG,HOST,SITE UMASK,SITE IDLE",
		Login:       "USER,PASS,ACCT",
		Security:    "AUTH,PBSZ,PROT",
		Directory:   "CWD,XCWD,CDUP,XCUP",
		Passive:     "PASV,EPSV",
		Active:      "PORT,EPRT",
		Prefix:      "REST,RNFR,SITE CPFR",
		Unsupported: "REIN,SMNT,RANG,ADAT,MIC,CONF,ENC,CCC,SSCN,CPSV,SPSV,LPSV,LPRT,ESTA,ESTP,MODE B,MODE C",
	} {
		for name := range strings.SplitSeq(names, ",") {
			byName[name] = kind
		}
	}
	return byName
}()

// setsTime matches the argument of an old form of MDTM, which sets a file's time instead of asking for it.
var setsTime = regexp.MustCompile(`^\s*\d\S{7,}\s`)

// Kind classifies the command.
func (c Command) Kind() CommandKind {
	if c.Verb == "MDTM" && setsTime.MatchString(c.Argument) {
		return Write
	}
	if kind, isListed := kinds[c.Verb+" "+c.Subcommand()]; isListed {
		return kind
	}
	return kinds[c.Verb]
}
