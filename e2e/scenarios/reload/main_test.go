// Package reload tests that a reload or an upgrade keeps the connections.
package reload

import (
	"testing"

	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) { world.Main(m) }
