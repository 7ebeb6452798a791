// Package proof tests that the gateway compares the servers' responses, applies masks, and reports differences.
package proof

import (
	"testing"

	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) { world.Main(m) }
