package locks

import (
	"context"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
)

func twoWorkers(t *testing.T) (tables [2]*Table) {
	path := filepath.Join(t.TempDir(), "locks")
	for i := range tables {
		file, err := OpenFile(path)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { file.Close() })
		tables[i] = New(file)
	}
	return tables
}

func TestOneHolderAtATime(t *testing.T) {
	tables := twoWorkers(t)
	var holders atomic.Int32
	var running sync.WaitGroup
	for i, names := range [][]string{{"a", "b"}, {"b", "a"}, {"b", "b"}, {"b"}} {
		running.Go(func() {
			for range 200 {
				unlock, err := tables[i%2].LockAll(t.Context(), names, nil)
				if err != nil || holders.Add(1) != 1 {
					t.Errorf("the lock has %d holders; %v", holders.Load(), err)
				}
				runtime.Gosched()
				holders.Add(-1)
				unlock()
			}
		})
	}
	running.Wait()
	if left := len(tables[0].queues) + len(tables[1].queues); left != 0 {
		t.Errorf("%d queues are left", left)
	}
}

func TestLocksEndWithTheirWorker(t *testing.T) {
	tables := twoWorkers(t)
	if _, err := tables[0].LockAll(t.Context(), []string{"b"}, nil); err != nil {
		t.Fatal(err)
	}
	for _, table := range tables {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
		defer cancel()
		if _, err := table.LockAll(ctx, []string{"a", "b"}, nil); err == nil {
			t.Fatal("the lock has two holders")
		}
	}
	tables[0].file.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := tables[1].LockAll(ctx, []string{"a", "b"}, nil); err != nil {
		t.Error(err)
	}
}

func TestStamps(t *testing.T) {
	tables := twoWorkers(t)
	a, b := tables[0].Stamp("a"), tables[0].Stamp("b")
	tables[1].Touch("a")
	if tables[0].Stamp("a") == a || tables[0].Stamp("b") != b {
		t.Error("Touch must change the stamp of its name, and no other")
	}
}

func TestSharedLockEndsWithItsLastHolder(t *testing.T) {
	tables, names := twoWorkers(t), []string{"a"}
	var unlocks []func()
	for _, worker := range []int{1, 0, 0} {
		unlock, err := tables[worker].LockAll(t.Context(), nil, names)
		if err != nil {
			t.Fatal(err)
		}
		unlocks = append(unlocks, unlock)
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for _, unlock := range unlocks {
		for _, table := range tables {
			if _, err := table.LockAll(ended, names, nil); err == nil {
				t.Fatal("a shared lock has an exclusive holder")
			}
		}
		unlock()
	}
	if _, err := tables[1].LockAll(ended, names, nil); err != nil {
		t.Error(err)
	}
}

func TestWaiterStallsNobodyForLong(t *testing.T) {
	table, names := twoWorkers(t)[0], []string{"a"}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := table.LockAll(ctx, nil, names); err != nil {
		t.Fatal(err)
	}
	go table.LockAll(t.Context(), []string{"a", "b"}, nil)
	labtest.WaitFor(t, func() bool {
		table.mu.Lock()
		defer table.mu.Unlock()
		return len(table.queues) == 2
	})
	if _, err := table.LockAll(ctx, []string{"b"}, names); err != nil {
		t.Error(err)
	}
}
