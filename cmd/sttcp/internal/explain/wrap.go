// Package explain presents the differences between the responses of two servers.
package explain

import "strings"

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
