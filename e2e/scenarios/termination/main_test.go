// Package termination tests that the worker terminates TLS and SSH, and reads PROXY headers.
package termination

import (
	"testing"

	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) { world.Main(m) }
