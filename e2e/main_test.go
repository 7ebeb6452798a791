// Package e2e tests the gateway with real programs in network namespaces. Package lab creates the hosts,
// package rig starts servers and gateways. The main test is in survive_test.go.
//
// STTCP_FULL=1 runs all combinations. Each test logs the seed of its random choices; STTCP_SEED=N repeats
// them. STTCP_SLOW=N gives programs and clients N times as long, for a slow machine. STTCP_LAB changes the
// hosts of all scenarios: see newWorld.
package e2e

import (
	"os"
	"strconv"
	"testing"
	"time"

	"sttcp/e2e/lab/labtest"
	"sttcp/e2e/rig"
)

func TestMain(m *testing.M) {
	rig.ServeIfAsked()
	os.Exit(m.Run())
}

// slow is the factor by which this machine is slower than usual.
var slow = func() time.Duration {
	n, _ := strconv.Atoi(os.Getenv("STTCP_SLOW"))
	return time.Duration(max(n, 1))
}()

// patience limits one scenario, or one client of a long one. It only ends tests that hang.
var patience = 90 * time.Second * slow

// parallelUnlessFull lets a test run at the same time as others. Its long form has so many clients that it runs alone.
func parallelUnlessFull(t *testing.T) {
	if !labtest.Full() {
		t.Parallel()
	}
}
