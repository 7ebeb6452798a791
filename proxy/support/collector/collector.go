// Package collector sets up Go's garbage collector for the daemon and the worker.
package collector

import (
	"os"
	"runtime/debug"
)

// gcPercent lets the heap grow to five times what is in use. Both processes often use only a few megabytes, while each netlink
// reply and each SSH packet takes a new buffer. Go's default would collect garbage after every few megabytes of a download.
const gcPercent = 400

// Tune makes the collector run less often while the process needs less than softLimit bytes. It does nothing if the operator has
// set GOGC or GOMEMLIMIT.
func Tune(softLimit int) {
	if os.Getenv("GOGC") == "" && os.Getenv("GOMEMLIMIT") == "" {
		debug.SetGCPercent(gcPercent)
		debug.SetMemoryLimit(int64(softLimit))
	}
}
