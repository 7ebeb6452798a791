package cli

import (
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/configs"
)

// If the former configuration is not valid any more, as after the removal of a file that it names, nobody else reports why the
// reload has failed.
func TestFailedFallbackNamesBothCauses(t *testing.T) {
	prev, err := newRollbackFiles(&configs.File{Text: []byte("misspelt: 1")}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer prev.close()
	program, _ := unix.Dup(int(prev.program.Fd())) // run closes both, and fails without them
	configuration, _ := unix.Dup(int(prev.configuration.Fd()))
	t.Setenv(fallbackVariable, fmt.Sprint(program, configuration))
	t.Setenv(refusalVariable, "the first cause")
	var out strings.Builder
	Run(t.Context(), []string{"run"}, &out, &out)
	if got := out.String(); !strings.Contains(got, "the first cause") || !strings.Contains(got, "misspelt") {
		t.Errorf("the output is %q", got)
	}
}
