// Package balancing tests that the gateway chooses servers by weights, limits, health checks and host names.
package balancing

import (
	"testing"

	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) { world.Main(m) }
