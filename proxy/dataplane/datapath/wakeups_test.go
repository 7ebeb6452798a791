package datapath

import (
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/dataplane/datapath/bpfmap"
)

// waitingDaemon is a reader of events that does not poll, because polling would hide a lost wake-up.
type waitingDaemon struct {
	*wakeUpFilter
	lab   *lab
	woken chan error
}

func newWaitingDaemon(t *testing.T) *waitingDaemon {
	l := newLab(t, true)
	d := l.open(t, nil)
	l.startServers(t, func(c net.Conn) {
		_, _ = fmt.Fprintln(c, c.LocalAddr())
		_, _ = io.Copy(io.Discard, c)
	})
	events, err := bpfmap.OpenRing(d.objs.Events)
	labtest.Must(t, err)
	t.Cleanup(events.Close)
	w := &waitingDaemon{wakeUpFilter: &d.EventReader.wakeUps, lab: l, woken: make(chan error, 1)}
	w.suppress()
	go func() { w.woken <- w.await(events, time.Hour) }()
	labtest.WaitFor(t, func() bool { return atomic.LoadUint32(w.isReading) == 0 })
	time.Sleep(50 * time.Millisecond) // otherwise await may find the events before it waits
	return w
}

// causeDifference returns when the servers' greetings have differed.
func (w *waitingDaemon) causeDifference(t *testing.T) {
	_, err := w.lab.client.dial(t, service4).Read(make([]byte, 1))
	labtest.Must(t, err)
}

func (w *waitingDaemon) wantWoken(t *testing.T) {
	select {
	case err := <-w.woken:
		labtest.Must(t, err)
	case <-time.After(timeout):
		t.Error("the difference has not woken the daemon")
	}
}

func TestDifferenceWakesWaitingDaemon(t *testing.T) {
	t.Parallel()
	w := newWaitingDaemon(t)
	w.causeDifference(t)
	w.wantWoken(t)
}

func TestBatchWakesDaemonAtItsEnd(t *testing.T) {
	t.Parallel()
	w := newWaitingDaemon(t)
	w.inBatch(func() {
		w.causeDifference(t)
		select {
		case <-w.woken:
			t.Fatal("the daemon was woken within the batch")
		case <-time.After(100 * time.Millisecond):
		}
	})
	w.wantWoken(t)
}
