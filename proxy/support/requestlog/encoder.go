package requestlog

import (
	"encoding/json"
	"strconv"
	"time"
)

// encoder appends lines as key=value pairs, or as JSON objects.
type encoder struct {
	isJSON bool
	out    []byte

	prefix   string // the time, level and message, which all lines of one millisecond share
	prefixAt int64  // that millisecond
}

func (e *encoder) begin(now time.Time) {
	if now.UnixMilli() != e.prefixAt {
		e.prefixAt = now.UnixMilli()
		stamp := now.Format("2006-01-02T15:04:05.000Z07:00")
		if e.isJSON {
			e.prefix = `{"time":"` + stamp + `","level":"INFO","msg":"request"`
		} else {
			e.prefix = "time=" + stamp + " level=INFO msg=request"
		}
	}
	e.out = append(e.out, e.prefix...)
}

func (e *encoder) end() {
	if e.isJSON {
		e.out = append(e.out, '}')
	}
	e.out = append(e.out, '\n')
}

func (e *encoder) key(name string) {
	if e.isJSON {
		e.out = append(e.out, ',', '"')
		e.out = append(e.out, name...)
		e.out = append(e.out, '"', ':')
		return
	}
	e.out = append(e.out, ' ')
	e.out = append(e.out, name...)
	e.out = append(e.out, '=')
}

// text escapes a value where necessary, so that a client cannot forge a field or a line.
func (e *encoder) text(name, value string) {
	e.key(name)
	switch plain := isPlain(value); {
	case plain && e.isJSON:
		e.out = append(e.out, '"')
		e.out = append(e.out, value...)
		e.out = append(e.out, '"')
	case plain:
		e.out = append(e.out, value...)
	case e.isJSON:
		quoted, _ := json.Marshal(value) // it accepts any string
		e.out = append(e.out, quoted...)
	default:
		e.out = strconv.AppendQuote(e.out, value)
	}
}

func isPlain(text string) bool {
	for _, c := range []byte(text) {
		if c <= ' ' || c > '~' || c == '"' || c == '\\' || c == '=' {
			return false
		}
	}
	return true
}

func (e *encoder) number(name string, value int64) {
	if value >= 0 {
		e.key(name)
		e.out = strconv.AppendInt(e.out, value, 10)
	}
}

// seconds appends a time with three decimals, as nginx does.
func (e *encoder) seconds(name string, value time.Duration) {
	if value >= 0 {
		ms := value.Milliseconds()
		e.number(name, ms/1000)
		e.out = append(e.out, '.', byte('0'+ms/100%10), byte('0'+ms/10%10), byte('0'+ms%10))
	}
}

func (e *encoder) flag(name string, isSet bool) {
	if isSet {
		e.key(name)
		e.out = append(e.out, "true"...)
	}
}
