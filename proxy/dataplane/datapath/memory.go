package datapath

import (
	"fmt"
	"math/bits"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// daemonBytesPerSlot is the maximum memory that a slot of the table takes in the daemon.
const daemonBytesPerSlot = 80

// Memory returns the bytes that a new data plane takes: its maps, and the daemon's index of the table. processors is the number of
// possible processors, and sources the number of addresses from which legs connect.
func (c *Config) Memory(processors, sources int) (bytes int, err error) {
	spec, err := loadPlane()
	if err != nil {
		return 0, fmt.Errorf("read programs: %w", err)
	}
	for name, values := range sizesFor(uint32(c.Connections)) {
		spec.Maps[name].MaxEntries = values
	}
	spec.Maps[planeMapPages].MaxEntries = c.storePages(nil)
	for _, m := range spec.Maps {
		bytes += memoryOf(m, processors)
	}
	portRanges := sources * memoryOf(spec.Maps[planeMapBanks].InnerMap, processors)
	return bytes + portRanges + c.Connections*daemonBytesPerSlot, nil
}

// memoryOf returns the bytes that the kernel allocates when it creates a map (kernel/bpf/arraymap.c and hashtab.c).
func memoryOf(m *ebpf.MapSpec, processors int) int {
	const pointer, bucket, elementHeader = 8, 16, 48
	aligned := func(size uint32) int { return int(size+7) &^ 7 }
	entries, value := int(m.MaxEntries), aligned(m.ValueSize)
	if m.Type == ebpf.PerCPUArray || m.Type == ebpf.PerCPUHash || m.Type == ebpf.LRUCPUHash {
		value = pointer + processors*value
	}
	switch m.Type {
	case ebpf.RingBuf:
		return entries
	case ebpf.LPMTrie:
		return 0
	case ebpf.Array, ebpf.PerCPUArray, ebpf.SockMap:
		return entries * value
	}
	buckets := bucket << bits.Len32(m.MaxEntries-1)
	if m.Flags&unix.BPF_F_NO_PREALLOC != 0 {
		return buckets
	}
	if m.Type == ebpf.Hash {
		entries += processors // each has a spare element for updates
	}
	return buckets + entries*(elementHeader+aligned(m.KeySize)+value)
}
