package node

import (
	"fmt"
	"os"
	"runtime/debug"

	"golang.org/x/sys/unix"
)

const (
	// gcPercent lets the heap grow to five times what is in use. An idle gateway uses a few megabytes, and each netlink reply takes a
	// buffer of 64 KiB, so Go's default would collect garbage every other second.
	gcPercent = 400
	// memoryLimit makes a busy gateway collect earlier. It is soft, and four times the budget for copies of responses.
	memoryLimit = 512 << 20
)

// tuneCollector sets up the garbage collector, unless the operator has done so with GOGC or GOMEMLIMIT.
func tuneCollector() {
	if os.Getenv("GOGC") == "" && os.Getenv("GOMEMLIMIT") == "" {
		debug.SetGCPercent(gcPercent)
		debug.SetMemoryLimit(memoryLimit)
	}
}

// forbidCoreDumps keeps the daemon's memory, which contains the clients' passwords, out of core dumps. Only a process
// with CAP_SYS_PTRACE can then read it. See PR_SET_DUMPABLE in prctl(2).
func forbidCoreDumps() error {
	if err := unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0); err != nil {
		return fmt.Errorf("disable core dumps: %w", err)
	}
	return nil
}
