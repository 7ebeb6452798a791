package lab

import (
	"testing"
	"time"
)

// Two tests can remove the lab of a dead process at the same time. The slower one must not wait for its hosts for ever.
func TestKillAllOfRemovedHost(t *testing.T) {
	done := make(chan error, 1)
	go func() { done <- (&Host{Namespace: "sttcp-removed"}).KillAll() }()
	select {
	case err := <-done:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(30 * time.Second):
		t.Error("KillAll does not return")
	}
}
