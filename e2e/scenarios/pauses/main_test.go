// Package pauses tests that clients wait no longer than the documents say. Only `make test-timing` runs it.
package pauses

import (
	"testing"

	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) { world.Main(m) }
