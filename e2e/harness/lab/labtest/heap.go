package labtest

import "runtime"

// HeapGrowth returns by how many bytes the live heap has grown while do ran. The test must not run in parallel with others, and
// must keep what do has allocated alive until HeapGrowth returns.
func HeapGrowth(do func()) int {
	before := liveHeap()
	do()
	return liveHeap() - before
}

func liveHeap() int {
	var stats runtime.MemStats
	runtime.GC()
	runtime.GC() // a sync.Pool keeps its items for one collection
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}
