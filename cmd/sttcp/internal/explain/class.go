package explain

import (
	"bytes"
	"encoding/binary"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// class is a kind of value, with a pattern that also matches the values of tomorrow.
type class struct {
	pattern string
	prefix  *regexp.Regexp // matches a value at the beginning of a text; nil if the class is not found by its pattern
}

func newClass(pattern string) *class {
	return &class{pattern, regexp.MustCompile(`\A(?:` + pattern + `)`)}
}

const (
	clockPattern = `\d\d?:\d\d:\d\d(?:[.,]\d+)?`
	namePattern  = `[A-Z][a-z]{2,8}` // of a month or a day
)

var (
	mailDate = newClass(`(?:` + namePattern + `, +)?\d\d?[ /-][A-Z][a-z]{2}[ /-]\d{2,4}[ :]` + clockPattern)
	unixDate = newClass(`(?:` + namePattern + `,? )?` + namePattern + ` +\d\d?,?(?: \d{4})?(?: at| --)? ` + clockPattern)
	isoDate  = newClass(`\d{4}[/-]\d\d[/-]\d\d[T _]` + clockPattern)
	// bareDate is the basic format of ISO 8601, as in ASN.1 and HL7.
	bareDate = newClass(`(?:19|20)\d\d[01]\d[0-3]\dT?[0-2]\d[0-5]\d[0-6]\d(?:[.,]\d+)?`)
	clock    = newClass(clockPattern)
	uuid     = newClass(`[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}`)
	unixTime = newClass(`[12]\d{9}(?:\d{3}){0,3}(?:\.\d+)?`)
	address  = newClass(`\d+\.\d+\.\d+\.\d+`)
	version  = newClass(`\d{1,5}\.\d{1,5}\.\d{1,5}`)
	dottedID = newClass(`\d+(?:\.\d+){2,}`) // such as a counter, a process and a time
	number   = newClass(`\d+(?:\.\d+)?`)
	hexID    = newClass(`[0-9a-fA-F]{6,}`)
	word     = newClass(`\w+(?:[.-]\w+)*`)
	token    = newClass(`[\w+/@.-]{12,}=*`)

	binaryTime  = &class{}
	binaryField = &class{}

	timeClasses = []*class{mailDate, unixDate, isoDate, bareDate, clock, unixTime, binaryTime}
	// textClasses are tried in this order.
	textClasses = []*class{
		mailDate, unixDate, isoDate, bareDate, clock, uuid, unixTime, address, version, dottedID, number, hexID, token, word,
	}
)

const (
	maxValue = 2 << 10 // bytes of the longest value, such as a signed token
	maxLine  = 256     // bytes of a line that are examined
)

// isTime reports whether the values come from a clock. c may be nil.
func (c *class) isTime() bool { return slices.Contains(timeClasses, c) }

// lengthAt returns the length of the value that begins at a position, or 0. A value does not begin or end within a word,
// but a unit may follow a number.
func (c *class) lengthAt(text []byte, at int) int {
	if at > 0 && isAlphanumeric(text[at-1]) {
		return 0
	}
	value := c.prefix.Find(text[at:min(at+maxValue, len(text))])
	rest := text[at+len(value):]
	switch {
	case c == token && !isRandom(value):
		return 0
	case c == number && unitSuffix.Match(rest[:min(len(rest), 16)]):
	case c == isoDate, c == bareDate && !startsWithDigit(rest): // a zone may follow
	case c == uuid: // its length is fixed, and in a binary protocol any byte may follow
	case len(rest) > 0 && isAlphanumeric(rest[0]):
		return 0
	}
	return len(value)
}

var unitSuffix = regexp.MustCompile(`\A ?(?:[mun]?s|µs|[mu]?secs?|(?:milli)?seconds?)\b`)

func startsWithDigit(text []byte) bool { return len(text) > 0 && isDigit(text[0]) }

func isAlphanumeric(b byte) bool { return isDigit(b) || isLetter(b) }
func isDigit(b byte) bool        { return '0' <= b && b <= '9' }
func isLetter(b byte) bool       { return 'a' <= b|0x20 && b|0x20 <= 'z' }
func isPrintable(b byte) bool    { return ' ' <= b && b <= '~' }

// isRandom reports whether digits, small letters and capitals alternate more often than they do in names.
func isRandom(value []byte) bool {
	changes := 0
	for i := 1; i < len(value); i++ {
		const kindBits = 0x60 // of ASCII
		if isAlphanumeric(value[i-1]) && isAlphanumeric(value[i]) && value[i-1]&kindBits != value[i]&kindBits {
			changes++
		}
	}
	return changes >= 4 && changes*5 >= len(value)
}

// isText reports whether data have no bytes that are unusual in a text. FIX, MLLP and terminals use a few control bytes.
func isText(data []byte) bool {
	const maxCutBytes = 3 // of characters at the edges of data
	valid := bytes.ToValidUTF8(data, nil)
	isUnusual := func(r rune) bool { return r < ' ' && !strings.ContainsRune("\r\n\t\x01\x0b\x1b\x1c", r) }
	return len(data)-len(valid) <= min(maxCutBytes, len(data)/8) && !bytes.ContainsFunc(valid, isUnusual)
}

// isCurrent reports whether a number can be the time since 1970, in seconds or down to nanoseconds, of a clock that
// differs from now by less than a day.
func isCurrent(n uint64, now time.Time) bool {
	const day = 24 * 60 * 60
	for range 4 {
		if seconds := int64(n); now.Unix()-day < seconds && seconds < now.Unix()+day {
			return true
		}
		n /= 1000
	}
	return false
}

// areBinaryTimes reports whether two fields of 4 or 8 bytes contain the current time.
func areBinaryTimes(a, b []byte, now time.Time) bool {
	for _, order := range []binary.ByteOrder{binary.BigEndian, binary.LittleEndian} {
		x, y := uint64(order.Uint32(a)), uint64(order.Uint32(b))
		if len(a) == 8 {
			x = order.Uint64(a)
			y = order.Uint64(b)
		}
		if isCurrent(x, now) && isCurrent(y, now) {
			return true
		}
	}
	return false
}

// isCurrentText reports whether a value of the class unixTime is the current time.
func isCurrentText(value []byte, now time.Time) bool {
	digits, _, _ := bytes.Cut(value, []byte("."))
	n, err := strconv.ParseUint(string(digits), 10, 64)
	return err == nil && isCurrent(n, now)
}
