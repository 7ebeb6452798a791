// Package snippet finds the code in Markdown documents, so that tests can check and run it.
package snippet

import (
	"fmt"
	"os"
	"regexp"
	"strings"
)

// Snippet is a fenced block of a document, or a span of code within its text.
type Snippet struct {
	Place    string // FILE:LINE
	Section  string // the last heading before it
	Language string // the word after the fence, or Inline
	Text     string // without the fences or quotes; a span is one line
}

// Inline is the Language of a span.
const Inline = "inline"

// element matches a fenced block (groups 1 and 2), a heading (3), or a span (4).
var element = regexp.MustCompile("(?ms)^ *```(\\w*)\n(.*?)^ *```$|^#+ ([^\n]*)|`([^`]+)`")

// Read returns the snippets of a document in their order.
func Read(path string) ([]Snippet, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read document: %w", err)
	}
	var all []Snippet
	text, section := string(content), ""
	for _, at := range element.FindAllStringIndex(text, -1) {
		match := element.FindStringSubmatch(text[at[0]:at[1]])
		language, block, heading, span := match[1], match[2], match[3], match[4]
		place := fmt.Sprintf("%s:%d", path, 1+strings.Count(text[:at[0]], "\n"))
		switch {
		case heading != "":
			section = heading
		case span != "":
			all = append(all, Snippet{place, section, Inline, squeeze(span)})
		default:
			all = append(all, Snippet{place, section, language, block})
		}
	}
	return all, nil
}
