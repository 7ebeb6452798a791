package guard

import (
	"testing"

	"sttcp/e2e/golden"
)

// The guard of a former version reads the list of this version.
func TestGoldenList(t *testing.T) {
	golden.JSON(t, "guard.json", golden.Filled[[]VirtualIP]())
}
