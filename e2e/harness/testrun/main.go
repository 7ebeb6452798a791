// Command testrun runs `go test` for the Makefile. It shows the progress, and ends with a summary that names each failed test
// and the command that repeats it.
//
//	testrun [-only FILE] go test ARGS...
//	testrun -summarize COMMAND...
//
// FILE lists tests: see readList. With -summarize, all runs of testrun below COMMAND share one summary.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"
)

// resultsEnv names the file in which runs of testrun collect their results. The outermost run creates the file, and prints
// the summary.
const resultsEnv = "TESTRUN_RESULTS"

func main() {
	if err := run(os.Args[1:], os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "testrun:", err)
		os.Exit(1)
	}
}

func run(args []string, out io.Writer) error {
	flags := flag.NewFlagSet("testrun", flag.ContinueOnError)
	only := flags.String("only", "", "run only the tests that this `file` lists; each must pass")
	summarizes := flags.Bool("summarize", false, "the command is not `go test`, but runs testrun")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if flags.NArg() == 0 {
		return errors.New("the command is missing")
	}
	cmd := exec.Command(flags.Arg(0), flags.Args()[1:]...)
	cmd.Stderr = os.Stderr
	return withSummary(out, func(resultsFile string) error {
		if *summarizes {
			cmd.Stdout = out
			cmd.Env = append(cmd.Environ(), resultsEnv+"="+resultsFile)
			return cmd.Run()
		}
		results, err := goTest(cmd, *only, out)
		return errors.Join(err, appendResults(resultsFile, results))
	})
}

// withSummary gives work the file for its results. Afterwards it prints their summary, unless an outer run will do so.
func withSummary(out io.Writer, work func(resultsFile string) error) error {
	if path := os.Getenv(resultsEnv); path != "" {
		return work(path)
	}
	file, err := os.CreateTemp("", "testrun-")
	if err != nil {
		return fmt.Errorf("create the file for the results: %w", err)
	}
	defer os.Remove(file.Name())
	defer file.Close()
	began := time.Now()
	failure := work(file.Name())
	results, err := readResults(file)
	printSummary(out, results, time.Since(began), failure)
	return errors.Join(failure, err)
}

// goTest runs `go test`. only is the path of a list, or empty.
func goTest(cmd *exec.Cmd, only string, out io.Writer) ([]result, error) {
	required, err := readList(only)
	if err != nil {
		return nil, err
	}
	cmd.Args = append(cmd.Args, "-json")
	if len(required) > 0 {
		cmd.Args = append(cmd.Args, "-run", pattern(required...))
	}
	events, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("start go test: %w", err)
	}
	p := newProgress(out, cmd)
	if err := errors.Join(p.follow(events), cmd.Wait()); err != nil {
		return p.results, fmt.Errorf("go test: %w", err)
	}
	for _, name := range required {
		if !slices.ContainsFunc(p.results, func(r result) bool { return r.Test == name && r.Action == pass }) {
			return p.results, fmt.Errorf("%s lists %s, but no such test has run", only, name)
		}
	}
	return p.results, nil
}

// readList reads names of tests as `go test -v` prints them, such as TestTakeover/cut_off. A line that begins with # is a
// comment. An empty path has no tests.
func readList(path string) (names []string, err error) {
	if path == "" {
		return nil, nil
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read the list of tests: %w", err)
	}
	for line := range strings.Lines(string(text)) {
		if !strings.HasPrefix(line, "#") {
			names = append(names, strings.Fields(line)...)
		}
	}
	return names, nil
}
