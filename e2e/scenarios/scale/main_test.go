// Package scale tests that the gateway reaches its documented maxima.
package scale

import (
	"testing"

	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) { world.Main(m) }
