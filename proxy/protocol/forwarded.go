package protocol

import (
	"bytes"
	"errors"
	"net/netip"
	"slices"
)

// maxForwardedLine limits the bytes of a line, which a ForwardedRewriter holds until the line is complete. Servers allow 8 to 16 KiB
// by default.
const maxForwardedLine = 64 << 10

// The reasons why a ForwardedRewriter refuses a request. They quote nothing, because a request may contain a password.
var (
	errUnframed = errors.New("the request is malformed, has an ambiguous length, or is a CONNECT")
	errLongLine = errors.New("the request has a line of more than 64 KiB")
)

// reservedFields are the headers and trailers that an application believes to come from its proxy.
var reservedFields = []string{"x-forwarded-for", "x-forwarded-proto", "x-forwarded-host", "forwarded", "x-real-ip"}

// carriersOfHTTP are the protocols in the header Upgrade that would carry further requests, which no ForwardedRewriter sees.
var carriersOfHTTP = []string{"h2c", "h2", "http", "tls"}

// ForwardedRewriter adds X-Forwarded-For and X-Forwarded-Proto to each request of one HTTPS connection, and removes such headers that
// the client has sent. It refuses any data that RequestParser cannot parse, because a lenient server might find a smuggled request
// with forged headers in them.
type ForwardedRewriter struct {
	client  netip.Addr
	held    []byte // the beginning of the current line; nil between lines
	passed  int    // number of requests that have passed completely
	upgrade int    // number of the last request that has asked for an upgrade, counted from 0; -1: none
	err     error
}

// NewForwardedRewriter returns a ForwardedRewriter for the beginning of a client's connection.
func NewForwardedRewriter(client netip.Addr) *ForwardedRewriter {
	return &ForwardedRewriter{client: client.Unmap().WithZone(""), upgrade: -1}
}

// Err returns why the ForwardedRewriter has refused a request, or nil. Nothing passes after a refusal.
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
		// The headers come first, because some servers also execute a request whose head ends early with the connection.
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

// isSpellingOf reports whether an application could take a name for a field, which is in lower case. Anything but a letter counts as a
// hyphen, because CGI and PHP give X-Real-IP, X_Real_IP and X.Real.IP the same variable.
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
