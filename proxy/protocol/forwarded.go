package protocol

import (
	"bytes"
	"errors"
	"net/netip"
	"slices"
)

// maxForwardedLine limits the bytes of a line, which a ForwardedRewriter holds until the line is complete. Servers allow 8 to
// 16 KiB by default.
const maxForwardedLine = 64 << 10

// The reasons for which a ForwardedRewriter rejects a request. They never quote the request, which may contain a password.
var (
	errUnframed = errors.New("the request is malformed, has an ambiguous length, or is a CONNECT")
	errLongLine = errors.New("the request has a line of more than 64 KiB")
)

// reservedFields are the headers and trailers that an application trusts as coming from its proxy.
var reservedFields = []string{"x-forwarded-for", "x-forwarded-proto", "x-forwarded-host", "forwarded", "x-real-ip"}

// carriersOfHTTP lists the Upgrade protocols that would carry more HTTP requests, hidden from the ForwardedRewriter.
var carriersOfHTTP = []string{"h2c", "h2", "http", "tls"}

// ForwardedRewriter adds X-Forwarded-For and X-Forwarded-Proto to each request of one HTTPS connection, and removes any such
// headers sent by the client. It refuses any data that RequestParser cannot parse, because a lenient server might find a
// smuggled request with forged headers in it.
type ForwardedRewriter struct {
	client  netip.Addr
	held    []byte // the beginning of the current line; nil between lines
	passed  int    // number of requests that have passed completely
	upgrade int    // index of the last request that asked for an upgrade, or -1
	err     error
}

// NewForwardedRewriter returns a ForwardedRewriter for the beginning of a client's connection.
func NewForwardedRewriter(client netip.Addr) *ForwardedRewriter {
	return &ForwardedRewriter{client: client.Unmap().WithZone(""), upgrade: -1}
}

// Err returns the reason why a request was rejected, or nil. Nothing is forwarded after a rejection.
func (f *ForwardedRewriter) Err() error { return f.err }

// Passed returns the number of requests that have passed completely.
func (f *ForwardedRewriter) Passed() int { return f.passed }

// Rewrite parses the client's next bytes with q, and appends their rewritten form to out. Call it instead of q.Write. r is
// the parser of the same connection's responses.
func (f *ForwardedRewriter) Rewrite(out, data []byte, q *RequestParser, r *ResponseParser) []byte {
	if f.err != nil {
		return out
	}
	if isTunnel := r.Upgraded() && r.count == f.upgrade; isTunnel {
		out = append(out, f.held...)
		f.held = nil
		return append(out, data...)
	}
	endOfPassed := len(out)
	for len(data) > 0 {
		part, place := nextPart(q, data), q.state
		data = data[len(part):]
		_, _, ended := q.Read(part)
		switch place {
		case inBody, inChunk:
			out = append(out, part...)
		default:
			out = f.collectLine(out, part, place)
		}
		if q.Lost() {
			f.err = errUnframed
		}
		if f.err != nil {
			f.held = nil
			return out[:endOfPassed]
		}
		if ended {
			f.passed++
			endOfPassed = len(out)
		}
	}
	return out
}

// nextPart returns data up to the end of the current body, chunk or line.
func nextPart(q *RequestParser, data []byte) []byte {
	if n := q.Opaque(); n > 0 {
		return data[:min(n, len(data))]
	}
	if end := bytes.IndexByte(data, '\n'); end >= 0 {
		return data[:end+1]
	}
	return data
}

// collectLine takes a part of a line, and appends the rewritten line when it is complete.
func (f *ForwardedRewriter) collectLine(out, part []byte, place parserState) []byte {
	if len(f.held)+len(part) > maxForwardedLine {
		f.err = errLongLine
		return out
	}
	if part[len(part)-1] != '\n' {
		f.held = append(f.held, part...)
		return out
	}
	line := part
	if f.held != nil {
		line = slices.Concat(f.held, part)
		f.held = nil
	}
	switch {
	case string(line) == "\r\n":
	case place == inStartLine:
		// Insert our headers first, because some servers execute a request even if the connection closes before its head is complete.
		return f.appendOwnHeaders(append(out, line...))
	case place == inHeaders, place == inTrailers:
		return f.appendField(out, line, place)
	}
	return append(out, line...)
}

func (f *ForwardedRewriter) appendOwnHeaders(out []byte) []byte {
	out = append(out, "X-Forwarded-For: "...)
	out = f.client.AppendTo(out)
	return append(out, "\r\nX-Forwarded-Proto: https\r\n"...)
}

// appendField appends what the servers may see of a header or a trailer.
func (f *ForwardedRewriter) appendField(out, line []byte, place parserState) []byte {
	name, value, _ := bytes.Cut(line, []byte(":"))
	switch {
	case isReserved(name):
		return out
	case isWord(name, "connection") && hasToken(value, isReserved):
		return appendConnection(out, value)
	case isWord(name, "upgrade") && hasToken(value, carriesHTTP):
		return out // the server then responds in HTTP/1, as any server may (RFC 9110, 7.8)
	case isWord(name, "upgrade") && place == inHeaders:
		f.upgrade = f.passed
	}
	return append(out, line...)
}

// appendConnection appends the Connection header, without any of reservedFields. Otherwise a client could list
// X-Forwarded-For there. A proxy behind the gateway would then strip that header (RFC 9110, 7.6.1), and the application would
// think that the request came from the proxy itself.
func appendConnection(out, value []byte) []byte {
	options := slices.DeleteFunc(bytes.FieldsFunc(value, endsToken), isReserved)
	if len(options) == 0 {
		return out
	}
	out = append(out, "Connection: "...)
	out = append(out, bytes.Join(options, []byte(", "))...)
	return append(out, "\r\n"...)
}

// hasToken reports whether any token in a header's value matches.
func hasToken(value []byte, matches func(token []byte) bool) bool {
	for token := range bytes.FieldsFuncSeq(value, endsToken) {
		if matches(token) {
			return true
		}
	}
	return false
}

func endsToken(r rune) bool { return int(r) >= len(isToken) || !isToken[r] }

func carriesHTTP(protocol []byte) bool {
	return slices.ContainsFunc(carriersOfHTTP, func(carrier string) bool { return isWord(protocol, carrier) })
}

func isReserved(name []byte) bool {
	return slices.ContainsFunc(reservedFields, func(field string) bool { return isSpellingOf(name, field) })
}

// isSpellingOf reports whether an application could mistake name for field, which must be in lower case. Any non-letter is
// treated as a hyphen, because CGI and PHP map X-Real-IP, X_Real_IP and X.Real.IP to the same variable.
func isSpellingOf(name []byte, field string) bool {
	if len(name) != len(field) {
		return false
	}
	for i, c := range name {
		switch {
		case 'A' <= c && c <= 'Z':
			c += 'a' - 'A'
		case c < 'a' || c > 'z':
			c = '-'
		}
		if c != field[i] {
			return false
		}
	}
	return true
}
