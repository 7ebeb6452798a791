// Package operator tests that the commands, the status page and the documented recipes do what they say.
package operator

import (
	"testing"

	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) { world.Main(m) }
