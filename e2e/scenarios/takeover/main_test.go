// Package takeover tests that connections survive the loss of their gateway.
package takeover

import (
	"testing"

	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) { world.Main(m) }
