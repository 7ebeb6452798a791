package datapath

import (
	"runtime"
	"sync"
	"testing"
)

// The daemon must not see an entry that the data plane has rewritten only in part.
func TestReadIsConsistent(t *testing.T) {
	e := &newLab(t, true).open(t, nil).table.entries[0]
	var writer sync.WaitGroup
	t.Cleanup(writer.Wait)
	writer.Go(func() {
		for t.Context().Err() == nil {
			e.lock()
			e.Generation++
			e.Stall++
			e.unlock()
			runtime.Gosched()
		}
	})
	for range 200_000 {
		if got := e.read(); int64(got.Generation) != got.Stall {
			t.Fatalf("two fields that change together are %d and %d", got.Generation, got.Stall)
		}
	}
}
