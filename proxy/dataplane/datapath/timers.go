package datapath

import (
	"container/heap"
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"sttcp/proxy/dataplane/datapath/bpfmap"
	"sttcp/proxy/types/conn"
)

// slotTimerHeap holds at most one timer for each slot. It is a heap (container/heap) with the earliest one first.
type slotTimerHeap struct {
	heap  []slotTimer
	place []int32 // by slot: 1 + the timer's index in heap; 0: the slot has none
}

type slotTimer struct {
	due  int64 // ms of the data plane's clock
	slot uint32
	kind conn.CommandKind // the command to send when the timer expires
	of   uint32           // generation of the connection
}

func (t *slotTimerHeap) init(slots int) {
	t.heap = outsideHeap[slotTimer](slots)[:0]
	t.place = outsideHeap[int32](slots)
}

// set starts or replaces the timer of a slot.
func (t *slotTimerHeap) set(next slotTimer) {
	if at := int(t.place[next.slot]) - 1; at >= 0 {
		t.heap[at] = next
		heap.Fix(t, at)
		return
	}
	heap.Push(t, next)
}

// stop removes the timer of a slot, if it has one.
func (t *slotTimerHeap) stop(slot uint32) {
	if at := int(t.place[slot]) - 1; at >= 0 {
		heap.Remove(t, at)
	}
}

// popDue removes and returns the earliest timer, if it has expired.
func (t *slotTimerHeap) popDue(now int64) (due slotTimer, ok bool) {
	if len(t.heap) == 0 || t.heap[0].due > now {
		return due, false
	}
	return heap.Pop(t).(slotTimer), true
}

func (t *slotTimerHeap) Len() int           { return len(t.heap) }
func (t *slotTimerHeap) Less(i, j int) bool { return t.heap[i].due < t.heap[j].due }

func (t *slotTimerHeap) Swap(i, j int) {
	t.heap[i], t.heap[j] = t.heap[j], t.heap[i]
	t.place[t.heap[i].slot] = int32(i + 1)
	t.place[t.heap[j].slot] = int32(j + 1)
}

func (t *slotTimerHeap) Push(x any) {
	t.heap = append(t.heap, x.(slotTimer))
	t.place[x.(slotTimer).slot] = int32(len(t.heap))
}

func (t *slotTimerHeap) Pop() any {
	last := t.heap[len(t.heap)-1]
	t.heap = t.heap[:len(t.heap)-1]
	t.place[last.slot] = 0
	return last
}

// outsideHeap allocates n values outside the Go heap and never frees them. T must contain no pointer. The garbage collector's threshold
// grows with the live heap, so a large array there would let several times its size in garbage pile up.
func outsideHeap[T any](n int) []T {
	size := n * int(unsafe.Sizeof(*new(T)))
	if size < os.Getpagesize() {
		return make([]T, n)
	}
	b, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return make([]T, n) // the heap works too, and otherwise the daemon is out of memory anyway
	}
	return bpfmap.ValuesIn[T](b)
}

// delayedCommand is a command that is due after a wait. The zero value means no command.
type delayedCommand struct {
	kind conn.CommandKind
	wait time.Duration
}

func sooner(a, b delayedCommand) delayedCommand {
	if a.kind == conn.CommandNone || b.kind != conn.CommandNone && b.wait < a.wait {
		return b
	}
	return a
}
