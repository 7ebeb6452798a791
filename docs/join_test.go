package docs_test

import (
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const joinFolder = "../proxy/streams/join"

// joinOrder matches the list of files in proxy/streams/join/doc.go.
var joinOrder = regexp.MustCompile(`uses only earlier files:\n//\n//\t(.*)`)

// resolveNames returns what the identifiers of a package declare and use. To be fast, it reads no imported package, and
// ignores the resulting errors. Names that the package itself declares are resolved all the same.
func resolveNames(t *testing.T, folder string) (*token.FileSet, *types.Info) {
	t.Helper()
	pkg, err := build.ImportDir(folder, 0)
	if err != nil {
		t.Fatal(err)
	}
	positions := token.NewFileSet()
	var files []*ast.File
	for _, name := range pkg.GoFiles {
		f, err := parser.ParseFile(positions, filepath.Join(folder, name), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, f)
	}
	info := &types.Info{Defs: map[*ast.Ident]types.Object{}, Uses: map[*ast.Ident]types.Object{}}
	config := types.Config{Error: func(error) {}}
	_, _ = config.Check(folder, positions, files, info)
	return positions, info
}

// TestJoinUsesEarlierFiles checks that at most a quarter of the references between the files of proxy/streams/join run against the
// order in its doc.go. That holds for single references, and for pairs of files.
func TestJoinUsesEarlierFiles(t *testing.T) {
	doc, err := os.ReadFile(filepath.Join(joinFolder, "doc.go"))
	if err != nil {
		t.Fatal(err)
	}
	list := joinOrder.FindSubmatch(doc)
	if list == nil {
		t.Fatal("doc.go does not state the order of the files")
	}
	order := strings.Fields(string(list[1]))
	positions, info := resolveNames(t, joinFolder)
	rank := func(at token.Pos) int {
		name := filepath.Base(positions.File(at).Name())
		i := slices.Index(order, strings.TrimSuffix(name, ".go"))
		if i < 0 {
			t.Fatalf("doc.go does not list %s", name)
		}
		return i
	}
	type pair struct{ from, to int }
	pairs := map[pair]int{}
	for use, declared := range info.Uses {
		if !declared.Pos().IsValid() {
			continue // it is built in
		}
		if p := (pair{rank(use.Pos()), rank(declared.Pos())}); p.from != p.to {
			pairs[p]++
		}
	}
	var references, referencesAgainst, pairsAgainst int
	for p, n := range pairs {
		references += n
		if p.to > p.from {
			referencesAgainst += n
			pairsAgainst++
			t.Logf("%s.go has %d references to %s.go", order[p.from], n, order[p.to])
		}
	}
	t.Logf("against the order: %d of %d references, %d of %d pairs", referencesAgainst, references, pairsAgainst, len(pairs))
	if 4*referencesAgainst > references || 4*pairsAgainst > len(pairs) {
		t.Error("more than a quarter run against the order")
	}
}

// TestTypesOfJoinStaySmall checks that no type in proxy/streams/join or its subpackages declares more than 30 methods.
func TestTypesOfJoinStaySmall(t *testing.T) {
	const maxMethods = 30
	folders := []string{joinFolder}
	sources, _ := filepath.Glob(joinFolder + "/*/*.go") // the pattern is correct
	for _, path := range sources {
		folders = append(folders, filepath.Dir(path))
	}
	for _, folder := range slices.Compact(folders) {
		_, info := resolveNames(t, folder)
		for _, declared := range info.Defs {
			if _, isType := declared.(*types.TypeName); !isType {
				continue
			}
			if named, isNamed := declared.Type().(*types.Named); isNamed && named.NumMethods() > maxMethods {
				t.Errorf("%s has %d methods; give a part of its state a type of its own", named, named.NumMethods())
			}
		}
	}
}
