package wire

import (
	"bytes"
	"regexp"
	"strings"
)

// fenceLength is the number of commands in a Fence: the first command, and one for each bit.
const fenceLength = 1 + 64

// Fence is a random sequence of NOOP and SYST. No user can predict the reply codes, so these replies mark the true end of the
// reply before them. A bit is set where a command differs from the previous command. It therefore does not matter which codes a
// server uses, or whether it refuses one of the two commands.
type Fence uint64

func (f Fence) commands() []string {
	command, other := "NOOP", "SYST"
	lines := []string{command}
	for bit := Fence(1) << 63; bit != 0; bit >>= 1 {
		if f&bit != 0 {
			command, other = other, command
		}
		lines = append(lines, command)
	}
	return lines
}

// lastLine matches a line that a client may mistake for the last line of a reply.
var lastLine = regexp.MustCompile(`^\d\d\d[\x00- ]`)

// UpToFence sends a fence, consumes its replies, and returns the text before them. After an error, it returns the text so far,
// and the connection is of no further use.
//
// Each command waits for what looks like the reply to the previous command, because a server need not accept pipelined commands.
func (r *Reader) UpToFence(fence Fence, send func(line string)) (string, error) {
	unsent := fence.commands()
	sendNext := func() {
		if len(unsent) > 0 {
			send(unsent[0])
			unsent = unsent[1:]
		}
	}
	sendNext()
	var (
		text, code []byte
		seen       Fence
		starts     []int // offsets of the most recent lines that match lastLine
	)
	for len(text) < longestReply {
		start := len(text)
		var err error
		if text, err = r.appendLine(text, longestReply); err != nil {
			return string(text), err
		}
		line := text[start:]
		if !lastLine.Match(line) {
			continue
		}
		seen <<= 1
		if !bytes.Equal(line[:codeLength], code) {
			seen |= 1
		}
		code = line[:codeLength]
		starts = append(starts[max(len(starts)+1-fenceLength, 0):], start)
		if seen == fence && len(starts) == fenceLength {
			return string(text[:starts[0]]), nil
		}
		sendNext()
	}
	return string(text), errLongReply
}

// Extend returns the reply extended by the text that followed its apparent end. It indents the lines at which a client would
// end the reply (RFC 959, 4.2).
func (r Reply) Extend(rest string) Reply {
	if strings.Trim(rest, "\r\n") == "" {
		return r
	}
	code := string(r[:codeLength])
	var whole strings.Builder
	line := ""
	for next := range strings.Lines(code + "-" + string(r[min(len(r), codeLength+1):]) + "\r\n" + rest) {
		whole.WriteString(indent(line))
		line = next
	}
	if !strings.HasPrefix(line, code+" ") {
		whole.WriteString(indent(line))
		line = code + " End."
	}
	return Reply(whole.String() + strings.TrimRight(line, "\r\n"))
}

func indent(line string) string {
	if lastLine.MatchString(line) {
		return " " + line
	}
	return line
}
