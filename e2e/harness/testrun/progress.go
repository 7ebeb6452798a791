package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"os/exec"
	"regexp"
	"slices"
	"strings"
)

// The actions of `go test -json` that end a test or a package.
const pass, fail, skip = "pass", "fail", "skip"

// testID names a test, or its package if Test is empty.
type testID struct{ Package, Test string }

// dir returns the package's folder, relative to the module.
func (id testID) dir() string {
	_, dir, _ := strings.Cut(id.Package, "/")
	return "./" + dir
}

func (id testID) String() string { return strings.TrimSpace(id.dir() + " " + id.Test) }

// contains reports whether another test belongs to this package, or is a subtest of this test.
func (id testID) contains(other testID) bool {
	if id.Package != other.Package || id == other {
		return false
	}
	return id.Test == "" || strings.HasPrefix(other.Test, id.Test+"/")
}

// event is a line of `go test -json`, see `go doc test2json`.
type event struct {
	testID
	Action  string
	Output  string
	Elapsed float64 // in seconds
}

// progress turns the events of one `go test` into lines for a reader, and into results.
type progress struct {
	out       io.Writer
	isVerbose bool   // it also shows the output of tests that pass
	goTest    string // the beginning of each command that repeats a test

	output  map[testID][]byte // of the tests that have not ended
	running map[testID]bool   // false while a parallel test waits for its turn
	results []result
}

func newProgress(out io.Writer, cmd *exec.Cmd) *progress {
	var words []string
	for _, variable := range cmd.Environ() {
		name, value, _ := strings.Cut(variable, "=")
		// Without STTCP_BIN, the repeated test builds the gateway from the sources, which may have been mended meanwhile.
		changesTests := strings.HasPrefix(name, "STTCP_") && name != "STTCP_BIN"
		if changesTests || name == "CGO_ENABLED" {
			words = append(words, name+"="+quote(value))
		}
	}
	words = append(words, "go test -count=1")
	for _, arg := range cmd.Args {
		if arg == "-race" || strings.HasPrefix(arg, "-timeout=") || strings.HasPrefix(arg, "-parallel=") {
			words = append(words, arg)
		}
	}
	return &progress{
		out: out, isVerbose: slices.Contains(cmd.Args, "-v"), goTest: strings.Join(words, " "),
		output: map[testID][]byte{}, running: map[testID]bool{},
	}
}

// follow handles events until their end.
func (p *progress) follow(events io.Reader) error {
	for lines := bufio.NewReader(events); ; {
		line, err := lines.ReadBytes('\n')
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return fmt.Errorf("read the events: %w", err)
		}
		var e event
		if json.Unmarshal(line, &e) != nil {
			fmt.Fprintf(p.out, "%s", line)
			continue
		}
		p.handle(e)
	}
}

func (p *progress) handle(e event) {
	switch e.Action {
	case "build-output":
		fmt.Fprint(p.out, e.Output)
	case "output":
		if !strings.HasPrefix(e.Output, "=== ") {
			p.output[e.testID] = append(p.output[e.testID], e.Output...)
		}
	case "run", "cont":
		p.running[e.testID] = true
	case "pause":
		p.running[e.testID] = false
	case pass, skip:
		p.end(e)
	case fail:
		// After a timeout or a crash, the tests that were running have no event of their own.
		for id, isRunning := range p.running {
			if isRunning && e.contains(id) {
				p.end(event{testID: id, Action: fail})
			}
		}
		p.end(e)
	}
}

// end records and shows the end of a test or a package.
func (p *progress) end(e event) {
	const noticeable = 5 // seconds; quicker tests get no line
	var messages []string
	switch {
	case e.Action == fail:
		messages = lastMessages(p.output[e.testID])
		fmt.Fprintf(p.out, "%sFAIL %6.1fs  %v\n", p.output[e.testID], e.Elapsed, e.testID)
	case p.isVerbose:
		fmt.Fprintf(p.out, "%s", p.output[e.testID])
	case e.Action == pass && (e.Test == "" || e.Elapsed >= noticeable):
		fmt.Fprintf(p.out, "ok   %6.1fs  %v\n", e.Elapsed, e.testID)
	}
	repeat := p.goTest + " " + e.dir()
	if e.Test != "" {
		repeat += " -run " + quote(pattern(e.Test))
	}
	p.results = append(p.results, result{testID: e.testID, Action: e.Action, Repeat: repeat, Messages: messages})
	delete(p.output, e.testID)
	delete(p.running, e.testID)
}

// testMessage matches the first line of a message from a test's own file. The logs of a lab's programs come from another file.
var testMessage = regexp.MustCompile(`\w+_test\.go:\d+: .*`)

// lastMessages returns the messages that most likely say why a test has failed. The summary repeats them, because a CI service
// may keep only the end of a long output.
func lastMessages(output []byte) []string {
	const count = 3
	all := testMessage.FindAllString(string(output), -1)
	return all[max(len(all)-count, 0):]
}

// pattern returns the argument of -run that matches exactly these tests, with their subtests.
func pattern(tests ...string) string {
	var alternatives []string
	for _, name := range tests {
		alternatives = append(alternatives, "^"+strings.ReplaceAll(regexp.QuoteMeta(name), "/", "$/^")+"$")
	}
	return strings.Join(alternatives, "|")
}

var plainWord = regexp.MustCompile(`^[\w.,/-]+$`)

// quote returns a text as one word of the shell.
func quote(text string) string {
	if plainWord.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
