package applications

import (
	_ "embed"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"text/template"

	"sttcp/e2e/harness/golden"
)

//go:embed testdata/document.tmpl
var documentTemplate string

// TestDocument checks that the document says what the rows say.
func TestDocument(t *testing.T) { golden.File(t, "../../docs/TESTED.md", document(t)) }

// programsTable returns the rows of the table of programs for `sttcp try`.
func programsTable() (table string) {
	for _, p := range programs {
		killed := untried
		if p.verdict == works {
			killed = survives
		} else if p.isHarmless {
			killed = survives + " with the keys in the comments"
		}
		table += fmt.Sprintf("| %s | %s | %s | %s | %s |\n", p.name, p.row.client, p.verdict, p.why, killed)
	}
	return table
}

// TestConfigurations checks that each row's file is valid, and that configs/examples/applications has no other files.
func TestConfigurations(t *testing.T) {
	unused, _ := filepath.Glob("../../configs/examples/applications/*") // the pattern is correct
	for _, r := range rows {
		if s := loadService(t, r); s.Stateful && r.shared.script == "" {
			t.Errorf("row %s is stateful, but has no clients that share data", r.name)
		}
		unused = slices.DeleteFunc(unused, func(path string) bool { return path == r.configPath() })
	}
	if len(unused) > 0 {
		t.Errorf("no row uses %v", unused)
	}
}

// notInAnchor matches the characters of a heading that its anchor omits.
var notInAnchor = regexp.MustCompile(`[^\w -]`)

func document(t *testing.T) string {
	var faults, applications []map[string]any
	for _, c := range columns {
		faults = append(faults, map[string]any{"name": c.name, "description": c.description})
	}
	for i, r := range rows {
		var outcomes []outcome
		for _, c := range columns {
			outcomes = append(outcomes, c.expected(r))
		}
		applications = append(applications, map[string]any{
			"name": r.name, "anchor": strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(r.name), ""), " ", "-"),
			"server": r.server, "client": r.client, "use": r.use, "note": r.note, "limits": r.limits, "outcomes": outcomes,
			"config": r.config, "settings": strings.TrimSpace(r.settings), "settingsIn": r.settingsIn,
			"settingsAsFor": withSameSettings(r, rows[:i]), "shared": r.shared.text(),
		})
	}
	page := template.Must(template.New("").Option("missingkey=error").Funcs(template.FuncMap{"wrap": wrap}).Parse(documentTemplate))
	var text strings.Builder
	if err := page.Execute(&text, map[string]any{"faults": faults, "rows": applications, "programs": programsTable()}); err != nil {
		t.Fatal(err)
	}
	return text.String()
}

// withSameSettings returns the name of the first of some rows whose servers have the settings of r, or "".
func withSameSettings(r row, others []row) string {
	for _, other := range others {
		if r.settings != "" && other.settings == r.settings {
			return other.name
		}
	}
	return ""
}

// fullLine matches as many words as fit into a line of the document.
var fullLine = regexp.MustCompile(`(.{1,125})(?: |$)`)

// wrap breaks the lines of a text between words.
func wrap(text string) string {
	var lines []string
	for line := range strings.SplitSeq(text, "\n") {
		lines = append(lines, strings.TrimSuffix(fullLine.ReplaceAllString(line, "$1\n"), "\n"))
	}
	return strings.Join(lines, "\n")
}
