// Package hostile tests that a client who knows its own sequence numbers, and forges packets with them, harms only itself.
package hostile

import (
	"testing"

	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) { world.Main(m) }
