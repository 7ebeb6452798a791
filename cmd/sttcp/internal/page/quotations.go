package page

import (
	"bytes"
	"encoding/json"
	"regexp"
)

// quoted matches a string of Go or JSON, also one whose end has been cut off.
var quoted = regexp.MustCompile(`"(?:[^"\\]|\\.)*"?`)

// withoutQuotations replaces each quotation within the strings of a JSON document by an ellipsis. The gateway's texts quote
// all that comes from outside, such as the response to a health check, which can repeat that check's password.
func withoutQuotations(document []byte) []byte {
	if !bytes.Contains(document, []byte(`\"`)) {
		return document
	}
	return quoted.ReplaceAllFunc(document, func(literal []byte) []byte {
		var text string
		_ = json.Unmarshal(literal, &text)                         // the document is valid
		out, _ := json.Marshal(quoted.ReplaceAllString(text, "…")) // it cannot fail for a string
		return out
	})
}
