package main

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"sttcp/e2e/harness/lab/labtest"
)

// runSample runs the listed tests of testdata/sample.
func runSample(t *testing.T, list string) (output string, err error) {
	t.Setenv(resultsEnv, "")
	path := t.TempDir() + "/list"
	labtest.Must(t, os.WriteFile(path, []byte(list), 0o644))
	var out strings.Builder
	err = run([]string{"-only", path, "go", "test", "-vet=off", "./testdata/sample"}, &out)
	return out.String(), err
}

func TestSummaryRepeatsFailures(t *testing.T) {
	t.Setenv("STTCP_SEED", "7")
	output, err := runSample(t, "# TestMixed/good\nTestGood\nTestSkipped\nTestMixed/it's_bad_(1+1)\nTestCrash\n")
	if err == nil || !strings.HasSuffix(output, "\n1 passed, 2 failed, 1 skipped\n") {
		t.Fatalf("the error is %v after:\n%s", err, output)
	}
	if !strings.Contains(output, "the reason") || strings.Contains(output, "a detail") {
		t.Errorf("exactly the failed tests must show their output:\n%s", output)
	}
	if _, summary, _ := strings.Cut(output, "Summary after"); !strings.Contains(summary, "the reason") {
		t.Errorf("the summary does not say why the test has failed:\n%s", summary)
	}
	commands := regexp.MustCompile(`repeat: (.*)`).FindAllStringSubmatch(output, -1)
	if !strings.Contains(commands[1][1], "TestCrash") {
		t.Errorf("the summary does not name the test that has crashed:\n%s", output)
	}

	t.Setenv("STTCP_SEED", "")
	t.Chdir("../../..")
	again, _ := exec.Command("sh", "-c", commands[0][1]+" -vet=off -v").CombinedOutput() // it fails again
	if !strings.Contains(string(again), "the reason is 7") || strings.Contains(string(again), "good") {
		t.Errorf("%s prints:\n%s", commands[0][1], again)
	}
}

func TestListedTestsMustRun(t *testing.T) {
	for list, succeeds := range map[string]bool{"TestGood\nTestMixed/good": true, "TestGood\nTestRenamed": false, "TestSkipped": false} {
		output, err := runSample(t, list)
		if (err == nil) != succeeds || strings.Contains(output, " 0 failed") != succeeds {
			t.Errorf("%q: the error is %v after:\n%s", list, err, output)
		}
	}
}
