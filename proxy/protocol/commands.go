package protocol

import "bytes"

// HasSeveralCommands reports whether a client's bytes are more than one Redis command, or more than one line of text.
func HasSeveralCommands(input []byte) bool {
	if isRedis := bytes.HasPrefix(input, []byte("*")) && bytes.Contains(input, []byte("\r\n$")); isRedis {
		return bytes.Contains(input, []byte("\r\n*"))
	}
	first, rest, _ := bytes.Cut(input, []byte("\n"))
	return len(first) > 0 && len(rest) > 0 && !bytes.ContainsFunc(first, isBinary)
}

func isBinary(r rune) bool { return r < ' ' && r != '\r' && r != '\t' }
