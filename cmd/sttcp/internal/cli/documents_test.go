package cli

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/harness/snippet"
)

// documentedCode returns the code in all documents.
func documentedCode(t *testing.T) (all []snippet.Snippet) {
	t.Helper()
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md"} {
		paths, _ := filepath.Glob("../../../../" + pattern) // the pattern is correct
		for _, path := range paths {
			snippets, err := snippet.Read(path)
			if err != nil {
				t.Fatal(err)
			}
			all = append(all, snippets...)
		}
	}
	return all
}

// call matches sttcp in the place of a shell's command. The group has its arguments.
var call = regexp.MustCompile(`(?m)(?:^[ $]*|[;&|(] *|'|\b(?:do|then|sudo) )sttcp ([^\n;&|)>#']+)`)

// parse checks a command line without running it. A sentence may name a command without its arguments.
func parse(args []string, isInSentence bool) error {
	root := (&app{}).root()
	root.InitDefaultCompletionCmd()
	cmd, rest, err := root.Find(args)
	if err != nil {
		return err
	}
	cmd.InitDefaultHelpFlag()
	cmd.InitDefaultVersionFlag()
	if err := cmd.ParseFlags(rest); err != nil {
		return err
	}
	switch rest = cmd.Flags().Args(); {
	case len(rest) == 0 && isInSentence:
		return nil
	case len(rest) > 0 && cmd.HasSubCommands():
		return fmt.Errorf("%s has no command %s", cmd.CommandPath(), rest[0])
	}
	return cmd.ValidateArgs(rest)
}

func TestCommandsInDocumentsParse(t *testing.T) {
	found := 0
	for _, s := range documentedCode(t) {
		for _, match := range call.FindAllStringSubmatch(s.Text, -1) {
			found++
			if err := parse(strings.Fields(match[1]), s.Language == snippet.Inline); err != nil {
				t.Errorf("%s: sttcp %s: %v", s.Place, match[1], err)
			}
		}
	}
	if found < 100 {
		t.Errorf("the test has found only %d commands", found)
	}
}

// TestConfigurationsInDocumentsLoad loads each example that has a node, addresses and servers. TestRecipes in e2e applies the
// fragments of the recipes.
func TestConfigurationsInDocumentsLoad(t *testing.T) {
	isComplete := regexp.MustCompile(`(?ms)^node:.*\baddresses:.*\bservers:`).MatchString
	found := 0
	for _, s := range documentedCode(t) {
		if s.Language != "yaml" || !isComplete(s.Text) {
			continue
		}
		found++
		if _, err := configs.Parse(s.Place, []byte(s.Text), configs.HostChecks{}); err != nil {
			t.Error(err)
		}
	}
	if found == 0 {
		t.Error("the test has found no configuration")
	}
}
