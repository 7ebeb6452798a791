package configs

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strings"
)

// The characters that systemd takes for the end of a line, and for blanks.
const (
	lineEnds = "\r\n"
	blanks   = " \t"
)

// assignment is a line of an environment file that is not a comment, with the lines that continue it.
type assignment struct {
	line        int
	name, value string
	hasValue    bool // false: the line has no =, and name is the whole line
	isUnclosed  bool // a quote is missing, so value is the rest of the file
}

// parseEnvironment splits a file by the rules of EnvironmentFile in systemd.exec(5). systemd passes the same file to the daemon, so with
// other rules, the daemon and the commands would see different values. No text is an error.
func parseEnvironment(text string) (all []assignment) {
	for line := 1; text != ""; {
		before := text
		text = strings.TrimLeft(text, blanks)
		end := indexOrEnd(text, lineEnds)
		switch {
		case end == 0:
			text = text[min(1, len(text)):]
		case text[0] == '#' || text[0] == ';':
			text = text[end:]
		default:
			name, _, hasValue := strings.Cut(text[1:end], "=") // the first character belongs to the name, even if it is =
			a := assignment{line: line, name: text[:1+len(name)], hasValue: hasValue}
			text = text[len(a.name):]
			if a.hasValue {
				text = a.readValue(text[1:])
			}
			all = append(all, a)
		}
		line += strings.Count(before[:len(before)-len(text)], "\n")
	}
	return all
}

func indexOrEnd(text, characters string) int {
	if i := strings.IndexAny(text, characters); i >= 0 {
		return i
	}
	return len(text)
}

// A value has any number of quoted parts, and then one part without quotes, in which a quote is an ordinary character.
var (
	quotedPart   = regexp.MustCompile(`(?s)^[ \t]*(?:'([^']*)|"((?:[^"\\]|\\.)*)\\?)(['"]?)`)
	unquotedPart = regexp.MustCompile(`(?s)^[ \t]*((?:[ \t]*(?:[^ \t\r\n\\]|\\.))*)(?:([ \t]*)\\$|[ \t]*)`)

	doubleQuoteEscape = regexp.MustCompile("\\\\(?:\n|([\"\\\\`$]))")
	unquotedEscape    = regexp.MustCompile(`\\(?:[\r\n]|(.))`)
)

// readValue reads the value at the beginning of text, and returns the rest.
func (a *assignment) readValue(text string) (rest string) {
	var value strings.Builder
	for m := quotedPart.FindStringSubmatch(text); m != nil; m = quotedPart.FindStringSubmatch(text) {
		value.WriteString(m[1] + doubleQuoteEscape.ReplaceAllString(m[2], "$1"))
		a.isUnclosed = m[3] == ""
		text = text[len(m[0]):]
	}
	m := unquotedPart.FindStringSubmatch(text)
	a.value = value.String() + unquotedEscape.ReplaceAllString(m[1], "$1") + m[2]
	return text[len(m[0]):]
}

// variableName matches the beginning of an assignment. The word export is accepted, because shell scripts read the file too.
var variableName = regexp.MustCompile(`^(?:export\s+)?(\w*)`)

// variable returns the name of the variable that a line sets, and any text between the name and the =.
func (a assignment) variable() (name, rest string) {
	text := strings.TrimSpace(a.name)
	m := variableName.FindStringSubmatch(text)
	return strings.ToUpper(m[1]), text[len(m[0]):]
}

// mistake returns why an override would be lost or misread because of this assignment, or "". It never repeats a value, which may
// be a credential.
func (a assignment) mistake() string {
	name, rest := a.variable()
	switch {
	case a.isUnclosed && (looksLikeOverride(name) || strings.Contains(a.value, "STTCP_")):
		return "a quote is not closed, so the value would take the rest of the file; add the closing quote"
	case !looksLikeOverride(name):
		return ""
	case !a.hasValue || rest != "":
		return "expected = after the name, as in STTCP_NODE_NAME=g1"
	case strings.ContainsAny(a.value, lineEnds):
		return "the value of " + name + " has several lines; close its quote on the same line"
	case strings.Contains(a.value, " #") || strings.Contains(a.value, "\t#"):
		return "systemd takes a comment for a part of the value of " + name + "; put the comment on a line of its own"
	case oddCharacter.MatchString(a.value):
		return "the value of " + name + " has " + describeOdd(oddCharacter.FindString(a.value))
	}
	return ""
}

// readEnvironmentFile returns the variables in the file at path that look like overrides. The file may be missing.
func readEnvironmentFile(path string) (map[string]any, error) {
	text, err := ReadText(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	variables := map[string]any{}
	for _, a := range parseEnvironment(string(text)) {
		if mistake := a.mistake(); mistake != "" {
			return nil, fmt.Errorf("%s:%d: %s", path, a.line, mistake)
		}
		if name, _ := a.variable(); looksLikeOverride(name) {
			variables[name] = a.value
		}
	}
	return variables, nil
}
