package cli

import (
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

// TestHelp checks that each command is in a group, and that its help has a valid example and fits into 80 columns.
func TestHelp(t *testing.T) {
	root := Commands()
	for _, cmd := range root.Commands() {
		if cmd.GroupID == "" && cmd.Name() != "version" {
			t.Errorf("%s is in no group", cmd.CommandPath())
		}
	}
	checkHelp(t, root)
}

var inQuotes = regexp.MustCompile(`"[^"]*"`)

func checkHelp(t *testing.T, cmd *cobra.Command) {
	if !strings.Contains(cmd.Example, cmd.CommandPath()) {
		t.Errorf("%s has no example", cmd.CommandPath())
	}
	for _, match := range call.FindAllStringSubmatch(inQuotes.ReplaceAllString(cmd.Example, "word"), -1) {
		if err := parse(strings.Fields(match[1]), false); err != nil {
			t.Errorf("sttcp %s: %v", match[1], err)
		}
	}
	checkWidth(t, cmd.Short+"\n"+cmd.Long+"\n"+cmd.UsageString())
	if usage := cmd.UsageString(); strings.Contains(usage, "[=") || strings.Contains(usage, "(default false)") {
		t.Errorf("a switch shows a value:\n%s", usage)
	}
	for _, sub := range cmd.Commands() {
		checkHelp(t, sub)
	}
}

func checkWidth(t *testing.T, text string) {
	t.Helper()
	for line := range strings.SplitSeq(text, "\n") {
		if len(line) > 80 {
			t.Errorf("a line has %d columns: %s", len(line), line)
		}
	}
}
