// Package failover tests that a connection with two legs survives the loss of a server.
package failover

import (
	"testing"

	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) { world.Main(m) }
