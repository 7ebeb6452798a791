// Package joins tests that open connections get new legs, and so outlive both servers.
package joins

import (
	"testing"

	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) { world.Main(m) }
