package trace_test

import (
	"bytes"
	"path/filepath"
	"testing"

	"sttcp/e2e/harness/fixtures"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/dataplane/trace"
	"sttcp/proxy/types/conn"
)

// meaning is what a trace says. Gob cannot list the fields that it skips, so the fixture has the same values as JSON.
type meaning struct {
	Names   trace.Names
	Records []*trace.Record
	Enums   map[string]any // a trace has only the numbers
}

var enums = map[string]any{"command_kind": conn.CommandKindNames, "drop_reason": conn.DropReasonNames, "phase": conn.PhaseNames}

// If this test fails because the core has changed, increase the version in the trace's format, and remove the older fixtures.
func TestStoredTrace(t *testing.T) {
	write := func(t *testing.T, dir string) {
		m := meaning{fixtures.Filled[trace.Names](), fixtures.Filled[[]*trace.Record](), enums}
		w, err := trace.Create(filepath.Join(dir, "trace"), m.Names)
		labtest.Must(t, err)
		labtest.Must(t, w.Write(m.Records), w.Close())
		fixtures.Write(t, dir, "trace.json", fixtures.Encode(t, m))
	}
	fixtures.Each(t, write, func(t *testing.T, dir string) {
		r, err := trace.NewReader(bytes.NewReader(fixtures.Read(t, dir, "trace")))
		labtest.Must(t, err)
		read := meaning{Names: r.Names, Enums: enums}
		labtest.Must(t, r.Each(func(record *trace.Record) error {
			read.Records = append(read.Records, record)
			return nil
		}))
		fixtures.Compare(t, fixtures.Read(t, dir, "trace.json"), read, "Padding")
	})
}
