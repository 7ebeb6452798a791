package datapath

import (
	"os"
	"reflect"
	"slices"
	"unsafe"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"sttcp/proxy/plane/datapath/bpfmap"
)

// BytesPerConnection is the most memory that a slot of the table takes, in the kernel and in the daemon together.
const BytesPerConnection = 1216

// sizesFor returns the number of values in each map that grows with the table, by name.
func sizesFor(slots uint32) map[string]uint32 {
	words := wordsFor(slots)
	return map[string]uint32{
		planeMapEntries: slots, planeMapFlows: flowBucketsFor(slots), planeMapBitmaps: words, planeMapSummaries: wordsFor(words),
		planeMapCharges: slots, planeMapClients: (slots + clientCells - 1) / clientCells,
	}
}

// nextSize returns the table's size after this Open. The table grows at once. It shrinks in two steps, because a connection
// cannot change its slot: first the data plane stops opening connections in the excess slots, and a later Open frees these
// slots if they are unused.
func nextSize(former *ebpf.Map, wanted uint32, was *description, now layout) (size uint32, err error) {
	size = former.MaxEntries()
	if wanted >= size {
		return wanted, nil
	}
	opensBeyond := was.Connections == 0 || was.Connections > int(wanted) // the former program still runs
	if opensBeyond || !reflect.DeepEqual(was.Layout, now) {
		return size, nil
	}
	err = bpfmap.WithValues(former, func(entries []planeEntry) error {
		if !slices.ContainsFunc(entries[wanted:], func(e planeEntry) bool { return e.isNeeded() }) {
			size = wanted
		}
		return nil
	})
	return size, err
}

// isNeeded reports whether an entry is in use, or shows that a stateful server has missed data.
func (e *planeEntry) isNeeded() bool {
	return e.isInUse() || e.Stateful != 0 && (e.lacksData(0) || e.lacksData(1))
}

// Slots returns the size of the table. It is larger than Config.Connections until a table has shrunk.
func (d *Datapath) Slots() int { return len(d.table.entries) }

// outsideHeap allocates n values outside the Go heap, and never frees them. T must contain no pointer. The garbage
// collector's threshold grows with the live heap, so a large array there would let several times its size in garbage pile up.
func outsideHeap[T any](n int) []T {
	size := n * int(unsafe.Sizeof(*new(T)))
	if size < os.Getpagesize() {
		return make([]T, n)
	}
	b, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return make([]T, n) // it works as well, or ends the daemon as any lack of memory does
	}
	return bpfmap.ValuesIn[T](b)
}
