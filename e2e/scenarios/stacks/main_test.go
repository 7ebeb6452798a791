// Package stacks tests the gateway with servers and clients whose TCP is not that of a current Linux.
package stacks

import (
	"testing"

	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) { world.Main(m) }
