// Package host tests that the gateway copes with changes of its host, and leaves nothing there.
package host

import (
	"testing"

	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) { world.Main(m) }
