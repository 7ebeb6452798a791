package datapath

import (
	"sync"
	"sync/atomic"
	"time"

	"sttcp/proxy/dataplane/datapath/bpfmap"
	"sttcp/proxy/types/conn"
)

// wakeUpFilter keeps compare events from waking a daemon that is about to read them anyway. Each wake-up costs an interrupt, and a
// masked response causes two or three such events. See wake_unless_reading in proxy/dataplane/bpf/tc/events.h.
type wakeUpFilter struct {
	isReading *uint32                     // the data plane's flag
	awaited   atomic.Pointer[bpfmap.Ring] // nil unless await is waiting

	mu         sync.Mutex
	suppressed int // the calls of suppress that allow has not undone yet
}

func (f *wakeUpFilter) suppress() { f.add(1) }

// allow undoes suppress. No wake-up follows for the events that have arrived meanwhile, so the caller must look for them afterwards.
func (f *wakeUpFilter) allow() { f.add(-1) }

func (f *wakeUpFilter) add(change int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.suppressed += change
	atomic.StoreUint32(f.isReading, uint32(conn.Flag(f.suppressed > 0)))
}

// await waits for events. The caller has called suppress, which await undoes for the time of the wait.
func (f *wakeUpFilter) await(events *bpfmap.Ring, timeout time.Duration) error {
	if events.HasEvents() {
		return nil
	}
	f.awaited.Store(events)
	defer f.awaited.Store(nil)
	f.allow()
	defer f.suppress()
	return events.Wait(timeout)
}

// inBatch suppresses wake-ups while send runs, and then makes await return.
func (f *wakeUpFilter) inBatch(send func()) {
	f.suppress()
	send()
	f.allow()
	if events := f.awaited.Load(); events != nil {
		events.EndWait()
	}
}
