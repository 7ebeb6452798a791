// Package resume tests that an HTTP connection with one leg survives its server.
package resume

import (
	"testing"

	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) { world.Main(m) }
