// Package collector sets up Go's garbage collector for the daemon and the worker.
package collector

import (
	"os"
	"runtime/debug"
	"runtime/metrics"
)

// gcPercent lets the heap grow to five times what is in use. Both processes often use only a few megabytes, while each netlink
// reply and each SSH packet takes a new buffer. Go's default would collect garbage after every few megabytes of a download.
const gcPercent = 400

// Tune makes the collector run less often while the process needs less than softLimit bytes. It does nothing if the operator has
// set GOGC or GOMEMLIMIT.
func Tune(softLimit int) {
	if !isTunedByOperator() {
		debug.SetGCPercent(gcPercent)
		debug.SetMemoryLimit(int64(softLimit))
	}
}

// maxGarbage is the garbage that Adapt permits beyond Go's default, in bytes.
const maxGarbage = 32 << 20

// Adapt returns to Go's default as the heap grows, so that many connections do not multiply their memory. Call it regularly after Tune.
func Adapt() {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/gogc:percent"}}
	metrics.Read(samples)
	live, current := samples[0].Value.Uint64(), samples[1].Value.Uint64()
	percent := min(100*max(1, maxGarbage/max(1, live)), gcPercent)
	if percent != current && !isTunedByOperator() { // a change stops the world
		debug.SetGCPercent(int(percent))
	}
}

func isTunedByOperator() bool { return os.Getenv("GOGC") != "" || os.Getenv("GOMEMLIMIT") != "" }
