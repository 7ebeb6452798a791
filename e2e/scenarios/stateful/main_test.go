// Package stateful tests that no client meets a server that has missed a write.
package stateful

import (
	"testing"

	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) { world.Main(m) }
