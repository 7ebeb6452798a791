package protocol

import (
	"strconv"
	"strings"
	"unicode/utf8"
)

// Printable escapes the unprintable characters in text, such as an error that quotes a server's bytes. On an operator's
// terminal, such characters could forge or erase lines.
func Printable(text string) string {
	var out strings.Builder
	for text != "" {
		r, size := utf8.DecodeRuneInString(text)
		character := text[:size]
		if r == utf8.RuneError || !strconv.IsPrint(r) {
			character = strings.Trim(strconv.Quote(character), `"`)
		}
		out.WriteString(character)
		text = text[size:]
	}
	return out.String()
}
