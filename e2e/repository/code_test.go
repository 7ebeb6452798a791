// Package repository checks the structure of the code, and that the documents agree with the code. It starts no gateway.
package repository

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// top is the top of the repository. Each test changes there itself, because the test cache would miss a change in TestMain, and
// watch the wrong files.
const top = "../.."

// parse calls do with each Go file of the repository, and its path from there.
func parse(t *testing.T, mode parser.Mode, do func(path string, f *ast.File)) {
	t.Helper()
	root := os.DirFS(".")
	err := fs.WalkDir(root, ".", func(path string, d fs.DirEntry, err error) error {
		if path == "bin" { // has unpacked packages
			return fs.SkipDir
		}
		if err != nil || filepath.Ext(path) != ".go" {
			return err
		}
		src, err := fs.ReadFile(root, path)
		if err != nil {
			return err
		}
		f, err := parser.ParseFile(token.NewFileSet(), path, src, mode)
		if err == nil {
			do(path, f)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// Identifiers of C, and what must be removed before them: comments and strings.
var (
	identifier = regexp.MustCompile(`[A-Za-z_]\w*`)
	noCode     = regexp.MustCompile(`(?s)//[^\n]*|/\*.*?\*/|"[^"\n]*"`)
)

// floors has the folders of ARCHITECTURE.md from the top down. A folder may import only those on lower floors.
var floors = [][]string{
	{"e2e"}, {"cmd"},
	{"proxy/controller"}, {"proxy/operator"}, {"proxy/termination"}, {"proxy/dataplane"}, {"proxy/streams"},
	{"proxy/servers"}, {"proxy/types"}, {"proxy/protocol"}, {"proxy/support", "cluster"},
	{"takeover"}, {"configs"},
}

// floorOf returns the folder of floors that contains a path, and its index.
func floorOf(t *testing.T, path string) (folder string, floor int) {
	for floor, folders := range floors {
		for _, folder := range folders {
			if strings.HasPrefix(path+"/", folder+"/") {
				return folder, floor
			}
		}
	}
	t.Fatalf("%s is in none of the folders %v", path, floors)
	return "", 0
}

// TestImports checks that imports run downwards, and that proxy does not import cluster.
func TestImports(t *testing.T) {
	t.Chdir(top)
	parse(t, parser.ImportsOnly, func(path string, f *ast.File) {
		from, fromFloor := floorOf(t, path)
		if strings.HasSuffix(path, "_test.go") {
			return // may use the lab of e2e
		}
		for _, i := range f.Imports {
			name, _ := strconv.Unquote(i.Path.Value)
			name, isOurs := strings.CutPrefix(name, "sttcp/")
			if !isOurs {
				continue
			}
			to, toFloor := floorOf(t, name)
			runsUpwards := to != from && toFloor <= fromFloor
			if runsUpwards || to == "cluster" && strings.HasPrefix(from, "proxy/") {
				t.Errorf("%s imports %s", path, name)
			}
		}
	})
}

// makesNamespace matches the ways to create a network namespace: package netns, the flag of unshare(2) and clone(2),
// and the commands ip(8) and unshare(1), as one string or as several arguments.
var makesNamespace = regexp.MustCompile(
	`netns\.New(Named)?\(|CLONE_NEWNET|netns[", ]+add\b|unshare[", ]+([-\w=]+[", ]+)*(-[a-zA-Z]*n[a-zA-Z]*|--net)\b`)

// TestOnlyTheLabMakesNamespaces holds the rule of e2e/README.md: tests get their hosts from e2e/harness/lab, which also
// removes what a killed test has left.
func TestOnlyTheLabMakesNamespaces(t *testing.T) {
	t.Chdir(top)
	allowed := []string{
		"e2e/harness/lab/lab.go",
		"proxy/dataplane/datapath/supported.go", // no test: `sttcp doctor` loads the plane where it cannot disturb the host
		"e2e/repository/code_test.go",           // has the pattern
	}
	parse(t, parser.PackageClauseOnly, func(path string, _ *ast.File) {
		source, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if found := makesNamespace.Find(source); found != nil && !slices.Contains(allowed, path) {
			t.Errorf("%s makes a network namespace (%s); use labtest.New or labtest.EmptyHost", path, found)
		}
	})
}

// TestVocabularyComesFirst checks that package conn imports none of ours, and that the datapath does not import its users.
func TestVocabularyComesFirst(t *testing.T) {
	t.Chdir(top)
	forbidden := map[string]*regexp.Regexp{
		"proxy/types/conn":         regexp.MustCompile(`^"sttcp/`),
		"proxy/dataplane/datapath": regexp.MustCompile(`^"sttcp/proxy/streams/(join|compare)["/]`),
	}
	parse(t, parser.ImportsOnly, func(path string, f *ast.File) {
		pattern := forbidden[filepath.Dir(path)]
		if pattern == nil || strings.HasSuffix(path, "_test.go") {
			return
		}
		for _, i := range f.Imports {
			if pattern.MatchString(i.Path.Value) {
				t.Errorf("%s imports %s", path, i.Path.Value)
			}
		}
	})
}

var (
	// coreOrder matches the list of the core's files in decide.h.
	coreOrder = regexp.MustCompile(`calls only earlier ones:\n \*([a-z_ \n*]+)\*/`)
	// definition matches the beginning of a C function, or a macro with parameters.
	definition = regexp.MustCompile(`(?m)^(?:#define (\w+)\(|[A-Za-z_][\w \t*]*[ *](\w+)\([^;{]*\)\s*\{)`)
	call       = regexp.MustCompile(`(\w+)\(`)
)

// readC returns a C file without comments and strings.
func readC(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return noCode.ReplaceAllString(string(text), " ")
}

// coreFiles returns the paths of the core's files in the order that decide.h states.
func coreFiles(t *testing.T) (paths []string) {
	t.Helper()
	text, err := os.ReadFile("proxy/dataplane/bpf/core/decide.h")
	if err != nil {
		t.Fatal(err)
	}
	order := coreOrder.FindSubmatch(text)
	if order == nil {
		t.Fatal("decide.h does not state the order of the core's files")
	}
	for _, name := range identifier.FindAllString(string(order[1]), -1) {
		paths = append(paths, "proxy/dataplane/bpf/core/"+name+".h")
	}
	existing, _ := filepath.Glob("proxy/dataplane/bpf/core/*") // the pattern is correct
	if !slices.Equal(slices.Sorted(slices.Values(paths)), existing) {
		t.Fatalf("decide.h lists %v, but the core has %v", paths, existing)
	}
	return paths
}

// TestCoreCallsEarlierFiles checks that no file of the core calls a function of a later file, or of proxy/dataplane/bpf/tc.
func TestCoreCallsEarlierFiles(t *testing.T) {
	t.Chdir(top)
	core := coreFiles(t)
	tc, _ := filepath.Glob("proxy/dataplane/bpf/tc/*.[ch]") // the pattern is correct
	all := slices.Concat(core, tc)
	definedIn := map[string]int{} // for each function: index of the first file in all that defines it
	for i, path := range slices.Backward(all) {
		for _, match := range definition.FindAllStringSubmatch(readC(t, path), -1) {
			definedIn[match[1]+match[2]] = i
		}
	}
	if definedIn["decide"] != len(core)-1 {
		t.Fatal("the definition of decide() was not found in the core's last file")
	}
	for i, path := range core {
		for _, match := range call.FindAllStringSubmatch(readC(t, path), -1) {
			if at := definedIn[match[1]]; at > i {
				t.Errorf("%s calls %s of %s", path, match[1], all[at])
			}
		}
	}
}
