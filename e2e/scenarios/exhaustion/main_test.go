// Package exhaustion tests that a client who uses up a shared resource harms only itself.
package exhaustion

import (
	"testing"

	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) { world.Main(m) }
