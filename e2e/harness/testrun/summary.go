package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"
)

// result is how a test or a package has ended.
type result struct {
	testID
	Action   string   // pass, fail or skip
	Repeat   string   // the command that runs it again
	Messages []string // the last messages of a failed test
}

// appendResults adds results to a file in a single write, because other runs may write at the same time.
func appendResults(path string, results []result) error {
	file, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return fmt.Errorf("store the results: %w", err)
	}
	return errors.Join(json.NewEncoder(file).Encode(results), file.Close())
}

// readResults reads what all calls of appendResults have written.
func readResults(file io.Reader) (all []result, err error) {
	for decoder := json.NewDecoder(file); decoder.More(); {
		var results []result
		if err := decoder.Decode(&results); err != nil {
			return all, fmt.Errorf("read the results: %w", err)
		}
		all = append(all, results...)
	}
	return all, nil
}

// printSummary names the failed tests, and counts all tests. failure is the error of the whole run.
func printSummary(out io.Writer, results []result, took time.Duration, failure error) {
	fmt.Fprintf(out, "\nSummary after %v\n", took.Round(time.Second))
	counts := map[string]int{}
	for _, r := range results {
		isFailedPart := func(other result) bool { return other.Action == fail && r.contains(other.testID) }
		switch {
		case r.Action == fail && !slices.ContainsFunc(results, isFailedPart):
			fmt.Fprintf(out, "FAIL %v\n", r.testID)
			for _, message := range r.Messages {
				fmt.Fprintf(out, "     %.500s\n", message)
			}
			fmt.Fprintf(out, "     repeat: %s\n", r.Repeat)
			counts[fail]++
		case r.Action != fail && r.Test != "":
			counts[r.Action]++
		}
	}
	if failure != nil && counts[fail] == 0 {
		fmt.Fprintln(out, "FAIL a step that is no test: see its error message")
		counts[fail]++
	}
	fmt.Fprintf(out, "%d passed, %d failed, %d skipped\n", counts[pass], counts[fail], counts[skip])
}
