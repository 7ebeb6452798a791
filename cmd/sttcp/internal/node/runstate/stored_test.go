package runstate

import (
	"log/slog"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/harness/fixtures"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/controller"
)

func TestStoredRecord(t *testing.T) {
	write := func(t *testing.T, dir string) {
		record := fixtures.Filled[State]()
		record.Formats = controller.OwnFormats()
		NewFile(configs.Node{RunDir: dir}, record, slog.Default()).write()
	}
	fixtures.Each(t, write, func(t *testing.T, dir string) {
		read, _, err := Read(configs.Node{RunDir: dir})
		labtest.Must(t, err)
		// Version 0.4 counted a server's lags to find out whether it hangs. Package hang needs no count, and HungAt keeps the verdict.
		fixtures.Compare(t, fixtures.Read(t, dir, "record"), read, "Lags")
		fixtures.Compare(t, fixtures.Encode(t, read.Formats), controller.OwnFormats()) // otherwise a reload refuses the upgrade
	})
}
