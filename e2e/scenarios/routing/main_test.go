// Package routing tests that a virtual IP works across routers: with a late route, with BGP, and spread over several gateways.
package routing

import (
	"testing"

	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) { world.Main(m) }
