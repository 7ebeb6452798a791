package catalog

import (
	"errors"
	"path/filepath"
	"testing"

	"sttcp/takeover/store"
)

func TestNumbersOfLaterBuild(t *testing.T) {
	path := filepath.Join(t.TempDir(), "numbers")
	file, err := store.OpenSized(path, numbersSize)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(file.Write([]byte(`{"added":[1],"services":{"web":7}}`)), file.Close()); err != nil {
		t.Fatal(err)
	}
	if n, err := readNumbers(path); err != nil || n.Services["web"] != 7 {
		t.Errorf("%+v, %v", n, err)
	}
}
