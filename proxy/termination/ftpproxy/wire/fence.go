package wire

import (
	"bytes"
	"regexp"
	"strings"
)

// fenceLength is the number of commands in a Fence: MDTM, the first NOOP, and one for each bit.
const fenceLength = 2 + 64

// Fence is a series of commands whose replies no user can predict, so they mark the true end of the reply before them. Both
// fields must be random, and must not be used again.
type Fence struct {
	// Name is a missing file, which the first command asks about. If the server repeats the name, no other command is needed.
	Name string
	// Changes describes a sequence of NOOP and SYST. A bit is set where a command differs from the previous command. It therefore
	// does not matter which codes a server uses, or whether it refuses one of the two commands.
	Changes uint64
}

func (f Fence) commands() []string {
	command, other := "NOOP", "SYST"
	lines := []string{"MDTM /" + f.Name, command} // the path is absolute, so that the reply cannot contain a user's folder
	for bit := uint64(1) << 63; bit != 0; bit >>= 1 {
		if f.Changes&bit != 0 {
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
		changes    uint64
		starts     []int // offsets of the most recent replies
		end        int   // offset after the latest reply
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
		changes <<= 1
		if !bytes.Equal(line[:codeLength], code) {
			changes |= 1
		}
		code = line[:codeLength]
		starts = append(starts[max(len(starts)+1-fenceLength, 0):], end+lengthBeforeReply(text[end:start], code))
		end = len(text)
		// After a forged reply, the name comes too late, because further commands are already in flight.
		isNamedAtOnce := len(starts) == 1 && bytes.Contains(text, []byte(fence.Name))
		if isNamedAtOnce || changes == fence.Changes && len(starts) == fenceLength {
			return string(text[:starts[0]]), nil
		}
		sendNext()
	}
	return string(text), errLongReply
}

// lengthBeforeReply returns how many bytes of lines precede the first line of a reply with this code and several lines.
func lengthBeforeReply(lines, code []byte) (length int) {
	for line := range bytes.Lines(lines) {
		if bytes.HasPrefix(line, []byte(string(code)+"-")) {
			break
		}
		length += len(line)
	}
	return length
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
