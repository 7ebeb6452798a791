package configs

import (
	"testing"

	"github.com/cockroachdb/datadriven"

	"sttcp/e2e/harness/golden"
)

// TestErrors compares the messages with those in testdata/errors. After a change of messages, run
// it with STTCP_UPDATE=1 and read the difference.
func TestErrors(t *testing.T) {
	golden.Scripts(t)
	datadriven.RunTest(t, "testdata/errors", func(t *testing.T, d *datadriven.TestData) string {
		c, err := Parse("f.yaml", []byte(d.Input), HostChecks{})
		if err == nil || c != nil {
			return "no error"
		}
		return err.Error()
	})
}
