// Package hangs tests that the gateway tells a hung program from a healthy program that looks the same to a waiting client.
//
// table_test.go has the expected outcomes, and situations_test.go what the clients and servers do in each row. To get a trace with
// only one cell's packets, run that cell alone:
//
//	STTCP_FULL=1 go test -v -run TestLookAlikes/cluster/stateful,_one_worker/idle_reset/guilty ./e2e/scenarios/hangs
package hangs

import (
	"testing"

	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) {
	serveIfAsked()
	world.Main(m)
}
