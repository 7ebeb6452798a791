package doctor

import (
	"path/filepath"
	"testing"
)

// TestTimeNamespace in e2e/scenarios/host has real namespaces.
func TestKernelWithoutTimeNamespaces(t *testing.T) {
	if err := checkClockOffsets(filepath.Join(t.TempDir(), "timens_offsets")); err != nil {
		t.Error(err)
	}
}
