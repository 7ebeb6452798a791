package repository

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

// fileOrder matches the list of files in the doc.go of a large package. The list may have several lines.
var fileOrder = regexp.MustCompile(`uses only earlier files:\n//\n((?://\t.*\n)+)`)

// orderedPackages returns the order of the files for each folder whose doc.go states one.
func orderedPackages(t *testing.T) map[string][]string {
	orders := map[string][]string{}
	parse(t, parser.PackageClauseOnly, func(path string, _ *ast.File) {
		if filepath.Base(path) != "doc.go" {
			return
		}
		doc, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if list := fileOrder.FindSubmatch(doc); list != nil {
			orders[filepath.Dir(path)] = identifier.FindAllString(string(list[1]), -1)
		}
	})
	for _, folder := range []string{"proxy/controller", "proxy/dataplane/datapath", "proxy/servers", "proxy/streams/join"} {
		if orders[folder] == nil {
			t.Errorf("%s/doc.go does not state the order of the files", folder)
		}
	}
	return orders
}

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

// TestFilesUseEarlierFiles checks that at most a quarter of the references between a package's files run against the order in its
// doc.go. That holds for single references, and for pairs of files.
func TestFilesUseEarlierFiles(t *testing.T) {
	t.Chdir(top)
	for folder, order := range orderedPackages(t) {
		t.Run(filepath.Base(folder), func(t *testing.T) { checkOrder(t, folder, order) })
	}
}

func checkOrder(t *testing.T, folder string, order []string) {
	positions, info := resolveNames(t, folder)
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

// TestTypesStaySmall checks that no type in these packages or their subpackages declares more than 30 methods.
func TestTypesStaySmall(t *testing.T) {
	t.Chdir(top)
	const maxMethods = 30
	var folders []string
	for folder := range orderedPackages(t) {
		folders = append(folders, folder)
		sources, _ := filepath.Glob(folder + "/*/*.go") // the pattern is correct
		for _, path := range sources {
			folders = append(folders, filepath.Dir(path))
		}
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
