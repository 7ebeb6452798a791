package protocol

import "bytes"

// CountRequests returns how many requests a client's bytes may contain, if they are HTTP/1, Redis commands or lines of text. It
// returns 0 for other bytes.
func CountRequests(input []byte) int {
	var http Requests
	http.Write(input)
	switch {
	case !http.Lost() && (http.Count() > 0 || !http.InRequestLine()):
		return max(http.Count(), 1)
	case bytes.HasPrefix(input, []byte("*")) && bytes.Contains(input, []byte("\r\n$")):
		return 1 + bytes.Count(input, []byte("\r\n*"))
	}
	first, _, hasLine := bytes.Cut(input, []byte("\n"))
	if !hasLine || len(first) == 0 || bytes.ContainsFunc(first, isBinary) {
		return 0
	}
	return 1 + bytes.Count(input[:len(input)-1], []byte("\n"))
}

func isBinary(r rune) bool { return r < ' ' && r != '\r' && r != '\t' }
