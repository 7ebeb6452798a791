package explain

import (
	"bytes"
	"fmt"
	"regexp"
	"strings"
	"time"

	"sttcp/proxy/streams/compare"
)

const width = 100 // width of prose, in columns

// Sample returns a description of a difference that the gateway found, and the later differences of the same response that the masks do not
// cover. The text is printable ASCII.
func Sample(sample compare.DifferenceSample, masks []*regexp.Regexp) string {
	var out printer
	out.line("%s, client %s: %s", sample.At.Local().Format(time.DateTime), escape([]byte(sample.Client)), escape([]byte(sample.Place)))
	p := responsePair{text: sample.Text}
	isFirst := true
	for s := range p.spans(masks) {
		mayBeCut := !isFirst && !s.class.isValue() && p.hasEnded(s.end) // a sample can be cut off anywhere
		if s.class != masked && !mayBeCut {
			out.difference(sample.Servers, p, s)
			isFirst = false
		}
	}
	return out.String()
}

// printer collects lines of text.
type printer struct{ strings.Builder }

func (out *printer) line(format string, args ...any) { fmt.Fprintf(out, format+"\n", args...) }
func (out *printer) item(text string)                { out.line("%s", Wrap("  - ", "    ", text, width)) }

// difference prints the line of each server and marks the span below them.
func (out *printer) difference(servers [2]string, p responsePair, s diffRange) {
	const columnsBefore, columnsOfValue, columnsAfter = 36, 44, 16
	var before, rest [2]string
	marks := 1
	for side, text := range p.text {
		before[side] = escape(lastLine(text[min(p.from, s.begin[side]):s.begin[side]]))
		if excess := len(before[side]) - columnsBefore; excess > 0 {
			before[side] = "..." + before[side][excess+len("..."):]
		}
		rest[side] = excerpt(text[s.begin[side]:s.end[side]], columnsOfValue)
		marks = max(marks, len(rest[side]))
		after, _, _ := bytes.Cut(text[s.end[side]:], []byte("\n"))
		rest[side] += excerpt(bytes.TrimSuffix(after, []byte("\r")), columnsAfter)
		if rest[side] == "" {
			rest[side] = "(nothing)"
		}
	}
	nameWidth, indent := max(len(servers[0]), len(servers[1])), max(len(before[0]), len(before[1]))
	for side, server := range servers {
		out.line("  %-*s   %*s%s", nameWidth, escape([]byte(server)), indent, before[side], rest[side])
	}
	out.line("  %*s   %s", nameWidth+indent, "", strings.Repeat("^", marks))
}

// escape returns printable ASCII for any bytes.
func escape(data []byte) string {
	var out strings.Builder
	for _, b := range data {
		if i := strings.IndexByte("\r\n\t\\", b); i >= 0 {
			out.WriteString(`\` + `rnt\`[i:i+1])
		} else if isPrintable(b) {
			out.WriteByte(b)
		} else {
			fmt.Fprintf(&out, `\x%02x`, b)
		}
	}
	return out.String()
}

// excerpt returns the escaped beginning of data that fits in the given number of columns.
func excerpt(data []byte, columns int) string {
	text := escape(head(data, columns+1))
	if len(text) > columns {
		return text[:columns-len("...")] + "..."
	}
	return text
}

func quote(data []byte) string { return `"` + excerpt(data, width/2) + `"` }

func count[T int | int64](n T, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}

// Wrap breaks text into lines of at most width columns, but never splits a word. The first line begins with lead, and the other
// lines with indent.
func Wrap(lead, indent, text string, width int) string {
	var lines []string
	line := lead
	for w := range strings.SplitSeq(text, " ") {
		if len(line) > len(lead) && len(line)+len(w) > width {
			lines = append(lines, strings.TrimRight(line, " "))
			line = indent
		}
		line += w + " "
	}
	lines = append(lines, strings.TrimRight(line, " "))
	return strings.Join(lines, "\n")
}
