package cli

import (
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"sttcp/cmd/sttcp/internal/explain"
)

// textWrapper prints sentences, and wraps them for a terminal.
type textWrapper struct {
	io.Writer
	width int // 0: no wrapping
}

// prose returns a printer for text that goes through w to the standard output. In a pipe or a file, each paragraph stays on
// one line, so that grep finds all of it.
func (a *app) prose(w io.Writer) textWrapper {
	if !isTerminal(a.out) {
		return textWrapper{Writer: w}
	}
	return textWrapper{w, widthOf(a.out)}
}

// paragraph prints text. All lines but the first begin with indent.
func (w textWrapper) paragraph(indent, text string) {
	if w.width > 0 {
		text = explain.Wrap("", indent, text, w.width)
	}
	fmt.Fprintln(w, text)
}

// notes prints each note once, after a label such as "note: ".
func (w textWrapper) notes(label string, notes []string) {
	for _, note := range mergeNotes(notes) {
		w.paragraph("  ", label+note)
	}
}

// aboutService matches a note that begins with a service. The groups are the service's name and the rest of the note.
var aboutService = regexp.MustCompile(`(?s)^service ([^ :]+)([ :].*)`)

// mergeNotes combines the notes that say the same thing about several services: "service a: text" and "service b: text" become "services a,
// b: text".
func mergeNotes(notes []string) (merged []string) {
	var statements []string
	servicesOf := map[string][]string{}
	for _, statement := range notes {
		if match := aboutService.FindStringSubmatch(statement); match != nil {
			statement = match[2]
			servicesOf[statement] = append(servicesOf[statement], match[1])
		}
		if !slices.Contains(statements, statement) {
			statements = append(statements, statement)
		}
	}
	for _, statement := range statements {
		merged = append(merged, withSubject(slices.Compact(servicesOf[statement]), statement))
	}
	return merged
}

// withSubject puts the names of services before a statement about them.
func withSubject(services []string, statement string) string {
	names := strings.Join(services, ", ")
	switch {
	case len(services) == 0:
		return statement
	case len(services) == 1:
		return "service " + names + statement
	case strings.HasPrefix(statement, ":"):
		return "services " + names + statement
	}
	return "each of the services " + names + statement // the statement's verb is singular
}
