package repository

import (
	"go/ast"
	"go/parser"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sttcp/e2e/harness/snippet"
)

var (
	// repositoryPath matches a path that begins with one of the repository's folders.
	repositoryPath = regexp.MustCompile("(?:^|[\\s`(])(?:\\./)?((?:cluster|cmd|configs|docs|e2e|proxy|takeover)/[\\w./-]*\\w)")
	testName       = regexp.MustCompile(`\bTest[A-Z]\w*`)
	// link matches the target of a relative link: a file, an anchor, or both.
	link    = regexp.MustCompile(`\]\(([^):#]*)(?:#([^)]*))?\)`)
	heading = regexp.MustCompile(`(?m)^#+ (.*)$`)
	// notInAnchor matches the characters of a heading that its anchor omits.
	notInAnchor = regexp.MustCompile(`[^\w -]`)
)

// documents returns the texts of all documents by their paths.
func documents(t *testing.T) map[string]string {
	t.Helper()
	paths, _ := filepath.Glob("docs/*.md") // the pattern is correct
	deeper, _ := filepath.Glob("docs/*/*.md")
	paths = append(paths, deeper...)
	texts := map[string]string{}
	for _, path := range append(paths, "README.md", "CONTRIBUTING.md", "e2e/README.md") {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		texts[path] = string(text)
	}
	return texts
}

func TestPathsInDocumentsExist(t *testing.T) {
	t.Chdir(top)
	for document, text := range documents(t) {
		for _, match := range repositoryPath.FindAllStringSubmatch(text, -1) {
			if _, err := os.Stat(match[1]); err != nil {
				t.Errorf("%s mentions a path: %v", document, err)
			}
		}
	}
}

func TestTestsInDocumentsExist(t *testing.T) {
	t.Chdir(top)
	declared := map[string]bool{}
	parse(t, parser.SkipObjectResolution, func(_ string, f *ast.File) {
		for _, declaration := range f.Decls {
			if function, ok := declaration.(*ast.FuncDecl); ok {
				declared[function.Name.Name] = true
			}
		}
	})
	for document, text := range documents(t) {
		for _, name := range testName.FindAllString(text, -1) {
			if !declared[name] {
				t.Errorf("%s mentions %s, which does not exist", document, name)
			}
		}
	}
}

// codeName matches what can only be a name in the code: group.report, statelessState, ServerUp or drop_leg.
var codeName = regexp.MustCompile(`^(\w+(\.\w+)+|\w*[a-z][A-Z]\w*|[a-z]+(_[a-z]+)+)(\(\))?$`)

// TestNamesInDocumentsExist finds functions, types and keys that the contributors' documents name, but the code has lost.
func TestNamesInDocumentsExist(t *testing.T) {
	t.Chdir(top)
	known := namesInCode(t)
	designs, _ := filepath.Glob("docs/design/*.md") // the pattern is correct
	for _, document := range append(designs, "docs/ARCHITECTURE.md", "CONTRIBUTING.md") {
		snippets, err := snippet.Read(document)
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range snippets {
			isUnknown := func(name string) bool { return !known[name] }
			if codeName.MatchString(s.Text) && slices.ContainsFunc(identifier.FindAllString(s.Text, -1), isUnknown) {
				t.Errorf("%s mentions %s, which does not exist", s.Place, s.Text)
			}
		}
	}
}

// namesInCode returns the identifiers of Go and C, and the words in Go's literals, which include the configuration's keys.
func namesInCode(t *testing.T) map[string]bool {
	known := map[string]bool{}
	add := func(text string) {
		for _, name := range identifier.FindAllString(text, -1) {
			known[name] = true
		}
	}
	sources, _ := filepath.Glob("proxy/dataplane/bpf/*/*.[ch]") // the pattern is correct
	for _, path := range sources {
		add(readC(t, path))
	}
	parse(t, parser.SkipObjectResolution, func(_ string, f *ast.File) {
		for node := range ast.Preorder(f) {
			switch node := node.(type) {
			case *ast.Ident:
				add(node.Name)
			case *ast.BasicLit:
				add(node.Value)
			}
		}
	})
	return known
}

// anchors returns the anchors of a Markdown text's headings.
func anchors(text string) (out []string) {
	for _, match := range heading.FindAllStringSubmatch(text, -1) {
		words := notInAnchor.ReplaceAllString(strings.ToLower(match[1]), "")
		anchor := strings.ReplaceAll(words, " ", "-")
		if slices.Contains(out, anchor) { // Markdown numbers a repeated heading
			anchor += "-1"
		}
		out = append(out, anchor)
	}
	return out
}

func TestLinksInDocuments(t *testing.T) {
	t.Chdir(top)
	for document, text := range documents(t) {
		for _, match := range link.FindAllStringSubmatch(text, -1) {
			target, anchor := document, match[2]
			if match[1] != "" {
				target = filepath.Join(filepath.Dir(document), match[1])
			}
			content, err := os.ReadFile(target)
			if err != nil {
				t.Errorf("%s has a link: %v", document, err)
			} else if anchor != "" && !slices.Contains(anchors(string(content)), anchor) {
				t.Errorf("%s links to #%s, but %s has no such heading", document, anchor, target)
			}
		}
	}
}

// TestBlocksOfRecipesAreSteps finds a block that TestRecipes in e2e could not carry out, without the cost of its lab.
func TestBlocksOfRecipesAreSteps(t *testing.T) {
	t.Chdir(top)
	for _, page := range snippet.PagesWithSteps {
		if _, err := snippet.Steps("docs/" + page); err != nil {
			t.Error(err)
		}
	}
}
