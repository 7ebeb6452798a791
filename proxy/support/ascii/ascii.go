// Package ascii splits and case-folds protocol text the way servers do. Package strings follows Unicode instead: it ends a word
// at a no-break space, turns "ſ" into "S", and replaces each byte that is not valid UTF-8 with three bytes.
package ascii

import "strings"

// Spaces are the bytes that separate words.
const Spaces = " \t\n\v\f\r"

// Fields splits text into words.
func Fields(text string) []string {
	return strings.FieldsFunc(text, func(c rune) bool { return strings.ContainsRune(Spaces, c) })
}

// ToUpper converts the letters a to z to upper case and leaves all other bytes unchanged.
func ToUpper(text string) string {
	upper := []byte(text)
	for i, c := range upper {
		if 'a' <= c && c <= 'z' {
			upper[i] = c - 'a' + 'A'
		}
	}
	return string(upper)
}
