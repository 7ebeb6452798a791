package catalog

import (
	"path/filepath"
	"testing"

	"sttcp/e2e/harness/fixtures"
	"sttcp/e2e/harness/lab/labtest"
)

func TestStoredNumbers(t *testing.T) {
	write := func(t *testing.T, dir string) {
		labtest.Must(t, fixtures.Filled[idTable]().write(filepath.Join(dir, "numbers")))
	}
	fixtures.Each(t, write, func(t *testing.T, dir string) {
		path := filepath.Join(dir, "numbers")
		read, err := readNumbers(path)
		labtest.Must(t, err)
		fixtures.Compare(t, fixtures.Content(t, path), read)
	})
}
