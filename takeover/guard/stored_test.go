package guard

import (
	"path/filepath"
	"testing"

	"sttcp/e2e/harness/fixtures"
	"sttcp/e2e/harness/lab/labtest"
)

func TestStoredList(t *testing.T) {
	write := func(t *testing.T, dir string) {
		file, err := Suspend(dir, fixtures.Filled[[]VirtualIP]())
		labtest.Must(t, err)
		labtest.Must(t, file.Close())
	}
	fixtures.Each(t, write, func(t *testing.T, dir string) {
		read, err := readList(filepath.Join(dir, fileName))
		labtest.Must(t, err)
		fixtures.Compare(t, fixtures.Read(t, dir, "guard"), read)
	})
}
