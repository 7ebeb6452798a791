package configs

import (
	"bytes"
	"errors"
	"io"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
)

// foreignSection matches the first line of a section in haproxy.cfg or keepalived.conf.
var foreignSection = regexp.MustCompile(`(?m)^(global|defaults|frontend|backend|listen|global_defs|vrrp_instance|virtual_server)\s`)

// extensionPrefix begins the top-level keys that the gateway ignores, so that they can hold anchors.
const extensionPrefix = "x-"

// parseFile is parseYAML for a file of the configuration. It removes the keys with extensionPrefix.
func (e *errorCollector) parseFile(data []byte, mayBeEmpty bool) *yamlValue {
	if mayBeEmpty && isEmpty(data) {
		return &yamlValue{kind: yaml.MappingNode}
	}
	root := e.parseYAML(data)
	if root != nil {
		maps.DeleteFunc(root.keys, func(key string, _ *yamlValue) bool { return strings.HasPrefix(key, extensionPrefix) })
	}
	return root
}

// isEmpty reports whether a file has at most comments and the markers of a document.
func isEmpty(data []byte) bool {
	text, err := DecodeText(data)
	if err != nil {
		return false
	}
	documents, err := parseDocuments(bytes.NewReader(text))
	hasValue := func(document *yaml.Node) bool { return document.Content[0].Tag != "!!null" }
	return err == nil && len(documents) < 2 && !slices.ContainsFunc(documents, hasValue)
}

// parseYAML returns the map at the top of the file, or nil after reporting an error.
func (e *errorCollector) parseYAML(data []byte) *yamlValue {
	text, err := DecodeText(data)
	if err != nil {
		e.on(1, "%v", err)
		return nil
	}
	if e.reportOddSpaces(text) {
		return nil
	}
	input := &lineReader{rest: text}
	documents, err := parseDocuments(input)
	isMap := err == nil && len(documents) > 0 && documents[0].Content[0].Kind == yaml.MappingNode
	switch {
	case !isMap && foreignSection.Match(text):
		e.on(1, "this looks like an HAProxy or keepalived configuration, which sttcp cannot read; docs/MIGRATION.md shows how to translate it")
	case err != nil:
		e.on(badLine(text[:len(text)-len(input.rest)]), "not valid YAML: %s", explainSyntax(err))
	case len(documents) > 1:
		e.on(documents[1].Line, "the file contains a second document, but only one is allowed, so remove the ---")
	case !isMap:
		e.on(1, "expected a key such as services: or virtual_ips: at the top; start from configs/examples/smallest.yaml")
	default:
		return e.expand(documents[0].Content[0], utf8.Valid(data))
	}
	return nil
}

// parseDocuments parses its input to the end. The parser ends a document without an error at the first line that does not fit it.
func parseDocuments(input io.Reader) (documents []*yaml.Node, err error) {
	decoder := yaml.NewDecoder(input)
	for len(documents) < 2 { // the second one is already an error
		document := new(yaml.Node)
		if err := decoder.Decode(document); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return nil, err
		}
		documents = append(documents, document)
	}
	return documents, nil
}

var (
	quotedOrComment = regexp.MustCompile(`"(?:[^"\\]|\\.)*"|'[^']*'|(?:^|\s)#.*`)
	// oddSpace matches an oddCharacter where YAML needs a space or ignores one. Between two words, it can be meant.
	oddSpace = regexp.MustCompile(`(?:^|[-:,\[{\s])(` + oddCharacter.String() + `)|(` + oddCharacter.String() + `)(?:$|[#,\]}\s])`)
)

// reportOddSpaces reports the lines that only seem to have a space. YAML would take the character for a part of a key or a value.
func (e *errorCollector) reportOddSpaces(text []byte) (found bool) {
	number := 0
	for line := range bytes.Lines(text) {
		number++
		if !bytes.ContainsFunc(line, func(r rune) bool { return r >= utf8.RuneSelf }) {
			continue
		}
		if m := oddSpace.FindSubmatch(quotedOrComment.ReplaceAll(line, []byte("x"))); m != nil {
			e.on(number, "the line has %s", describeOdd(string(m[1])+string(m[2])))
			found = true
		}
	}
	return found
}

var yamlError = regexp.MustCompile(`^(?:yaml: )?(?:line (\d+): )?(.*)`)

// splitError returns the parts of an error of the YAML parser. line is where the enclosing block, bracket or quote begins, or one less.
func splitError(err error) (line int, problem string) {
	m := yamlError.FindStringSubmatch(err.Error())
	line, _ = strconv.Atoi(m[1]) // 0 if it is missing
	return line, m[2]
}

// explainSyntax returns the problem in an error of the YAML parser, and the remedy.
func explainSyntax(err error) string {
	switch _, problem := splitError(err); {
	case strings.Contains(problem, "unknown anchor"): // the parser's text has the name, which may be a password that begins with *
		return "an alias has no anchor before it in this file; correct the name, or put a value that begins with * in quotes"
	case strings.Contains(problem, "unknown escape"):
		return problem + `; in double quotes, YAML itself reads each backslash; put a pattern in single quotes, as in '\d+', ` +
			"or double the backslash"
	case strings.Contains(problem, "<document start>"):
		return "the document has ended before this line; remove any space before the file's first key, " +
			"any line with ..., and any braces around the first keys"
	default:
		return problem + "; check indentation (spaces, no tabs), colons, quotes and brackets"
	}
}

// lineReader returns at most one line from each Read, so that rest shows how far a parser has come.
type lineReader struct{ rest []byte }

func (r *lineReader) Read(to []byte) (int, error) {
	if len(r.rest) == 0 {
		return 0, io.EOF
	}
	n := copy(to, r.rest[:min(len(r.rest), len(to), 256)])
	if i := bytes.IndexByte(to[:n], '\n'); i >= 0 {
		n = i + 1
	}
	r.rest = r.rest[n:]
	return n, nil
}

// endsInside matches the problems of a text that ends inside quotes or brackets.
var endsInside = regexp.MustCompile(`unexpected end of stream|expected ',' or`)

// badLine returns the first line with a syntax error: the lines before it are valid YAML. text is what the parser had read when it failed,
// so the error is near its end, or at a quote or a bracket that is still open there.
func badLine(text []byte) int {
	lines := bytes.SplitAfter(bytes.TrimRight(text, " \t\r\n"), []byte("\n"))
	bad := len(lines)
	for budget := 2 * MaxFileSize; bad > 1 && budget > 0; { // the budget keeps the time linear
		before := bytes.Join(lines[:bad-1], nil)
		budget -= len(before)
		// The parser does not name the beginning of a quote or bracket on its first line, so that line is empty.
		_, err := parseDocuments(io.MultiReader(strings.NewReader("\n"), bytes.NewReader(before)))
		if err == nil {
			break
		}
		bad--
		if opening, problem := splitError(err); endsInside.MatchString(problem) {
			bad = min(bad, opening)
		}
	}
	return max(bad, 1)
}
