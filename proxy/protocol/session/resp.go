package session

import (
	"bytes"

	"sttcp/proxy/protocol/codec"
)

const (
	respLineSize  = 16      // bytes kept per line; enough for any length line
	respMaxLength = 1 << 40 // limits a string's length, and the number of outstanding values
)

// respReader finds the ends of messages in RESP 2 and 3 (https://redis.io/docs/latest/develop/reference/protocol-spec/). It rejects
// streamed values, which Redis does not send.
type respReader struct {
	line      []byte // the beginning of the current line
	values    int    // values outstanding, including the current one; 0 until the first line ends
	body      int    // bytes remaining in the current string
	afterBody bool   // the current line is the CRLF after a string
}

func (r *respReader) betweenMessages() bool { return r.values == 0 && len(r.line) == 0 }

// read consumes at most one line or string. A request must be an array of strings.
func (r *respReader) read(d Direction, data []byte) (n int, ok bool) {
	if r.body > 0 {
		n = min(r.body, len(data))
		r.body -= n
		return n, true
	}
	n = bytes.IndexByte(data, '\n') + 1
	if n == 0 {
		r.line = appendUpTo(r.line, data, respLineSize)
		return len(data), true
	}
	r.line = appendUpTo(r.line, data[:n], respLineSize)
	ok = r.endLine(d)
	r.line = r.line[:0]
	return n, ok
}

func (r *respReader) endLine(d Direction) (ok bool) {
	if r.afterBody {
		r.afterBody = false
		r.values--
		return string(r.line) == "\r\n"
	}
	kind, isFirst := r.line[0], r.values == 0
	if isFirst {
		r.values = 1
	}
	mayBeNested := kind == '$' || d == Responses && kind != '>'
	if !isFirst && !mayBeNested {
		return false
	}
	switch kind {
	case '+', '-', ':', '_', '#', ',', '(':
		r.values--
		return true
	case '$', '*':
		if d == Responses && string(r.line[1:]) == "-1\r\n" { // null
			r.values--
			return true
		}
	}
	length, ok := respLength(r.line)
	switch kind {
	case '$', '!', '=':
		r.body = length
		r.afterBody = true
	case '*', '~', '>':
		r.values += length - 1
	case '%':
		r.values += 2*length - 1
	case '|': // attributes, which precede the value
		r.values += 2 * length
	default:
		return false
	}
	return ok && r.values <= respMaxLength
}

// respLength returns the number in a line such as "$12\r\n". Like Redis, it rejects signs and leading zeros.
func respLength(line []byte) (length int, ok bool) {
	digits, ok := bytes.CutSuffix(line[1:], []byte("\r\n"))
	hasLeadingZero := len(digits) > 1 && digits[0] == '0'
	if !ok || len(digits) == 0 || hasLeadingZero {
		return 0, false
	}
	for _, digit := range digits {
		if digit < '0' || digit > '9' {
			return 0, false
		}
		length = 10*length + int(digit-'0')
	}
	return length, length <= respMaxLength
}

func (r *respReader) transcode(c *codec.Codec) {
	c.Bytes(&r.line)
	c.Int(&r.values, &r.body)
	c.Bool(&r.afterBody)
	c.Require(len(r.line) <= respLineSize)
	c.Require(r.values > 0 || !r.afterBody)
	c.Require(r.afterBody || r.body == 0)
}

// redisArgReader iterates over the words of a request, which is either an inline command or an array that respReader has
// accepted. The array may be truncated.
type redisArgReader struct {
	rest     []byte
	isInline bool
	unclear  bool // Redis might parse one of the words so far differently
}

func wordsOfRedis(request []byte) redisArgReader {
	if !bytes.HasPrefix(request, []byte("*")) {
		// Redis does not find the end of a line after a NUL.
		return redisArgReader{rest: request, isInline: true, unclear: bytes.IndexByte(request, 0) >= 0}
	}
	return redisArgReader{rest: request[bytes.IndexByte(request, '\n')+1:]}
}

// next copies the start of the next word into buffer, in upper case, and returns it. The result is empty after the last word.
func (r *redisArgReader) next(buffer []byte) []byte {
	word := buffer[:copy(buffer, r.cut())]
	for i, b := range word {
		// Redis removes the quotes of an inline command, and compares words only up to a NUL.
		isPrintable, isQuote := ' ' <= b && b <= '~', b == '"' || b == '\''
		r.unclear = r.unclear || !isPrintable || isQuote
		word[i] = capital(b)
	}
	return word
}

func (r *redisArgReader) cut() (word []byte) {
	const spaces = " \t\r\n"
	if r.isInline {
		r.rest = bytes.TrimLeft(r.rest, spaces)
		end := max(bytes.IndexAny(r.rest, spaces), 0)
		word = r.rest[:end]
		r.rest = r.rest[end:]
		return word
	}
	start := bytes.IndexByte(r.rest, '\n') + 1
	if start == 0 {
		return nil
	}
	length, _ := respLength(r.rest[:start]) // respReader has checked it
	end := min(start+length, len(r.rest))
	word = r.rest[start:end]
	r.rest = r.rest[min(end+len("\r\n"), len(r.rest)):]
	return word
}

// capital converts an ASCII letter to upper case and leaves other bytes unchanged.
func capital(b byte) byte {
	if 'a' <= b && b <= 'z' {
		return b - 'a' + 'A'
	}
	return b
}
