package snippet

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
)

// Step is a block that an operator carries out. Its first line is a comment in one of these forms:
//
//	# on g1                                  shell commands
//	# on w1, g1 and g2, one after the other  the same for several machines
//	# on g1, write /etc/sttcp/sttcp.yaml     YAML: the whole file
//	# on g1, add to /etc/sttcp/sttcp.yaml    YAML: new keys in their places
type Step struct {
	Snippet
	Machines []string
	File     string // "" for shell commands
	Replaces bool   // the block replaces the file
	Output   string // the block of the language "text" that follows shell commands, or ""
}

// firstLines has the pattern of a step's first line by its language. The groups are the machines, the verb and the file.
var firstLines = map[string]*regexp.Regexp{
	"sh":   regexp.MustCompile(`^# on (\w+(?:(?:, | and )\w+)*)(?:, one after the other)?()()\n`),
	"yaml": regexp.MustCompile(`^# on (\w+), (write|add to) (/\S+)\n`),
}

// isStep reports whether a block claims to be a step.
func isStep(s Snippet) bool { return s.Language != Inline && strings.HasPrefix(s.Text, "# on ") }

// Steps returns the steps of the documents that match a pattern. A section with a step is a recipe. In a recipe, a fenced block that is
// neither a step nor its output is an error, so that no command can escape the test.
func Steps(pattern string) (all []Step, err error) {
	paths, _ := filepath.Glob(pattern) // a wrong pattern matches nothing
	if len(paths) == 0 {
		return nil, fmt.Errorf("no document matches %s", pattern)
	}
	for _, path := range paths {
		steps, err := stepsOf(path)
		if err != nil {
			return nil, err
		}
		all = append(all, steps...)
	}
	return all, nil
}

func stepsOf(path string) ([]Step, error) {
	snippets, err := Read(path)
	if err != nil {
		return nil, err
	}
	isRecipe := map[string]bool{}
	for _, s := range snippets {
		isRecipe[s.Section] = isRecipe[s.Section] || isStep(s)
	}
	var steps []Step
	for i, s := range snippets {
		followsCommands := i > 0 && snippets[i-1].Language == "sh"
		switch pattern := firstLines[s.Language]; {
		case s.Language == Inline, !isRecipe[s.Section]:
		case s.Language == "text" && followsCommands:
			steps[len(steps)-1].Output = s.Text
		case pattern != nil && pattern.MatchString(s.Text):
			match := pattern.FindStringSubmatch(s.Text)
			machines := strings.Split(strings.ReplaceAll(match[1], " and ", ", "), ", ")
			steps = append(steps, Step{Snippet: s, Machines: machines, Replaces: match[2] == "write", File: match[3]})
		default:
			return nil, fmt.Errorf("%s: a test runs the blocks of this section: use sh or yaml with a first line such as "+
				"\"# on g1\", or text for the output of the block before it (see snippet.Step)", s.Place)
		}
	}
	return steps, nil
}

// Missing returns the first line of the step's Output that got lacks, or "". The lines must come in their order, but got may have
// further ones. The amount of white space does not count, and "..." stands for any text within a line.
func (s Step) Missing(got string) string {
	rest := strings.Split(got, "\n")
	for want := range strings.Lines(s.Output) {
		want = squeeze(want)
		if want == "" {
			continue
		}
		pattern := regexp.MustCompile("^" + strings.ReplaceAll(regexp.QuoteMeta(want), `\.\.\.`, ".*") + "$")
		for len(rest) > 0 && !pattern.MatchString(squeeze(rest[0])) {
			rest = rest[1:]
		}
		if len(rest) == 0 {
			return want
		}
		rest = rest[1:]
	}
	return ""
}

// squeeze returns the words of a text with one space between them.
func squeeze(text string) string { return strings.Join(strings.Fields(text), " ") }
