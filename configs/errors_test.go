package configs

import (
	"testing"

	"github.com/cockroachdb/datadriven"
)

// TestErrors compares the messages with those in testdata/errors. After a change of messages, run
// `go test ./configs -run TestErrors -rewrite` and read the difference.
func TestErrors(t *testing.T) {
	datadriven.RunTest(t, "testdata/errors", func(t *testing.T, d *datadriven.TestData) string {
		c, err := Parse("f.yaml", []byte(d.Input), HostChecks{})
		if err == nil || c != nil {
			return "no error"
		}
		return err.Error()
	})
}
