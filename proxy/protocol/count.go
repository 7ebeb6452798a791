package protocol

import "bytes"

// CountRequests returns how many requests a client's bytes may contain, if they are HTTP/1, Redis commands or lines of text. It
// returns 0 for other bytes. areSafe is true if they are HTTP requests that only read.
func CountRequests(input []byte) (count int, areSafe bool) {
	var http Requests
	http.Write(input)
	switch {
	case !http.Lost() && (http.Count() > 0 || !http.InRequestLine()):
		return max(http.Count(), 1), !http.HasWritten()
	case bytes.HasPrefix(input, []byte("*")) && bytes.Contains(input, []byte("\r\n$")):
		return 1 + bytes.Count(input, []byte("\r\n*")), false
	}
	first, _, hasLine := bytes.Cut(input, []byte("\n"))
	if !hasLine || len(first) == 0 || bytes.ContainsFunc(first, isBinary) {
		return 0, false
	}
	return 1 + bytes.Count(input[:len(input)-1], []byte("\n")), false
}

func isBinary(r rune) bool { return r < ' ' && r != '\r' && r != '\t' }
