package repository

import (
	"go/ast"
	"go/parser"
	"go/types"
	"maps"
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

// TestNamesInDocumentsExist finds functions, types and keys that the contributors' documents or the product's comments mention,
// but that are not in the code.
func TestNamesInDocumentsExist(t *testing.T) {
	t.Chdir(top)
	known, fields := namesInCode(t), membersOfTypes(t)
	foreign, err := os.ReadFile("e2e/repository/testdata/foreign-names.txt")
	if err != nil {
		t.Fatal(err)
	}
	foreignNames := strings.Fields(regexp.MustCompile(`#.*`).ReplaceAllString(string(foreign), ""))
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
	for path, text := range productComments(t) {
		for _, name := range nameInComment.FindAllString(text, -1) {
			if !known[name] && !slices.Contains(foreignNames, name) {
				t.Errorf("a comment in %s mentions %s, which does not exist", path, name)
			}
		}
		for _, match := range selectorInComment.FindAllStringSubmatch(text, -1) {
			if members, isType := fields[match[1]]; isType && !members[match[2]] {
				t.Errorf("a comment in %s mentions %s, but that type has no such field or method", path, match[0])
			}
		}
	}
}

var (
	// nameInComment matches the words that can only be names in the code: statelessState, ServerUp or drop_leg.
	nameInComment = regexp.MustCompile(`\b([A-Z]?[a-z]+([A-Z][a-z]+)+|[a-z]+(_[a-z]+)+)\b`)
	// selectorInComment matches a field or method of a type whose name cannot be an English word or a key of the configuration.
	selectorInComment = regexp.MustCompile(`\b([A-Za-z][a-z]+[A-Z]\w*)\.(\w+)`)
	cComment          = regexp.MustCompile(`(?s)/\*.*?\*/`)
)

// productComments returns the comments of each file outside the tests, by its path.
func productComments(t *testing.T) map[string]string {
	comments := map[string]string{}
	parse(t, parser.ParseComments|parser.SkipObjectResolution, func(path string, f *ast.File) {
		if strings.HasPrefix(path, "e2e/") || strings.HasSuffix(path, "_test.go") || ast.IsGenerated(f) {
			return
		}
		for _, group := range f.Comments {
			comments[path] += group.Text()
		}
	})
	sources, _ := filepath.Glob("proxy/dataplane/bpf/*/*.[ch]") // the pattern is correct
	for _, path := range sources {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		comments[path] = strings.Join(cComment.FindAllString(string(text), -1), "\n")
	}
	return comments
}

// membersOfTypes returns the fields and methods of the struct types that embed no other type, by the name of the type.
func membersOfTypes(t *testing.T) map[string]map[string]bool {
	members, isStruct := map[string]map[string]bool{}, map[string]bool{}
	add := func(owner, name string) {
		if members[owner] == nil {
			members[owner] = map[string]bool{}
		}
		members[owner][name] = true
	}
	embeds := map[string]bool{}
	parse(t, parser.SkipObjectResolution, func(_ string, f *ast.File) {
		for node := range ast.Preorder(f) {
			switch node := node.(type) {
			case *ast.FuncDecl:
				if node.Recv != nil {
					add(identifier.FindString(types.ExprString(node.Recv.List[0].Type)), node.Name.Name)
				}
			case *ast.TypeSpec:
				body, ok := node.Type.(*ast.StructType)
				if !ok {
					continue
				}
				isStruct[node.Name.Name] = true
				for _, field := range body.Fields.List {
					embeds[node.Name.Name] = embeds[node.Name.Name] || len(field.Names) == 0
					for _, name := range field.Names {
						add(node.Name.Name, name.Name)
					}
				}
			}
		}
	})
	maps.DeleteFunc(members, func(name string, _ map[string]bool) bool { return !isStruct[name] || embeds[name] })
	return members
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
	if _, err := snippet.Steps("docs/*.md"); err != nil {
		t.Error(err)
	}
}
