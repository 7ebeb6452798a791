// Package age tests connections that stay open for months, and that are idle for most of that time.
package age

import (
	"testing"

	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) { world.Main(m) }
