package resume

import (
	"bytes"
	"regexp"
	"slices"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/streams/compare"
)

// This file compares the head (status line and headers) of the HTTP response that a client has received with the head from a
// server that answers the same request again (H7).

var endOfHead = []byte("\r\n\r\n")

// connectionFields masks the headers that describe the connection instead of the response (RFC 9110, 7.6.1). They differ even
// between identical servers: Keep-Alive, for example, counts the requests that are left on each connection.
var connectionFields = regexp.MustCompile(`(?i)\n(?P<masked>(?:(?:Connection|Keep-Alive):[^\n]*\n)*)[^\n]`)

var (
	// strongETag matches the only header that promises an identical body (RFC 9110, 8.8.1). A page with a new token in each
	// response can still have a constant Last-Modified, or a weak ETag.
	strongETag = regexp.MustCompile(`(?i)\nETag:[ \t]*("[^"\r\n]*")[ \t]*\r`)
	// essentialLine matches the lines that are compared if both heads have the same strong ETag (RFC 9110, 15.3.7.3). Other headers,
	// such as Expires, may then differ, because they do not change what the body means.
	essentialLine = regexp.MustCompile(`(?im)^(?:HTTP/1|Content-|(?:Transfer-Encoding|ETag|Last-Modified|Set-Cookie|(?:Repr-)?Digest):|\r).*\n`)
	lengthField   = regexp.MustCompile(`(?i)\nContent-Length:`)
	fieldName     = regexp.MustCompile(`^([\w-]{1,64}):`)
)

// lacksLength reports whether a head is complete and has no Content-Length.
func lacksLength(head []byte) bool {
	return bytes.HasSuffix(head, endOfHead) && !lengthField.Match(head)
}

// matchHead compares the response head that the client has received, which may be partial or include 1xx responses, with the
// first bytes from the new server. If they are equal, n is the length of the server's version. If they differ,
// difference names the line, as in join.Result.Difference. If neither is known, the server has yet to send more.
func matchHead(head, server []byte, masks []*regexp.Regexp) (n int, isEqual bool, difference string) {
	masks = append(slices.Clip(masks), connectionFields)
	if bytes.HasSuffix(head, endOfHead) && strongETag.Match(head) {
		return matchValidatedHead(head, server, masks)
	}
	both := [2][]byte{head, server}
	m := compare.UnderMasks(masks, both, [2]int{}, true)
	fromDifference := server[max(m.Equal[1]-len(endOfHead)+1, 0):]
	isComplete := bytes.Contains(fromDifference, endOfHead) || len(server) >= session.MaxHead
	switch {
	case m.Differs && isComplete:
		return 0, false, nameDifference(both, m.Equal)
	case m.Differs, m.Equal[0] < len(head):
		return 0, false, ""
	}
	return m.Equal[1], true, ""
}

// matchValidatedHead is like matchHead, for a complete head with a strong ETag.
func matchValidatedHead(head, server []byte, masks []*regexp.Regexp) (n int, isEqual bool, difference string) {
	for ours := range bytes.SplitAfterSeq(head, endOfHead) {
		if len(ours) == 0 {
			break
		}
		length := bytes.Index(server[n:], endOfHead)
		switch {
		case length < 0 && len(server) >= session.MaxHead:
			return 0, false, "status"
		case length < 0:
			return 0, false, ""
		}
		theirs := server[n : n+length+len(endOfHead)]
		both := [2][]byte{ours, theirs}
		if haveSameStrongETag(ours, theirs) {
			both = [2][]byte{essentialLines(ours), essentialLines(theirs)}
		}
		m := compare.UnderMasks(masks, both, [2]int{}, true)
		if m.Equal != [2]int{len(both[0]), len(both[1])} {
			return 0, false, nameDifference(both, m.Equal)
		}
		n += len(theirs)
	}
	return n, true, ""
}

// haveSameStrongETag ignores the masks, because a masked ETag says nothing about the body.
func haveSameStrongETag(a, b []byte) bool {
	ofA, ofB := strongETag.FindSubmatch(a), strongETag.FindSubmatch(b)
	return ofA != nil && ofB != nil && bytes.Equal(ofA[1], ofB[1])
}

func essentialLines(head []byte) []byte { return slices.Concat(essentialLine.FindAll(head, -1)...) }

// nameDifference names the line at which two heads begin to differ. If the lines have different fields, it prefers the field
// that is missing from the other head. It never returns a field's value, which may be secret.
func nameDifference(heads [2][]byte, at [2]int) string {
	difference := "status"
	for i, head := range heads {
		line := head[bytes.LastIndexByte(head[:at[i]], '\n')+1:]
		name := fieldName.FindSubmatch(line)
		if name == nil {
			continue
		}
		difference = "header " + string(name[1])
		if !bytes.Contains(heads[1-i], append([]byte("\n"), name[0]...)) {
			break
		}
	}
	return difference
}
