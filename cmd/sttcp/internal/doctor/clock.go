package doctor

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"time"
)

// TimeNamespace returns an error with a remedy if the clocks of this process have an offset. eBPF programs read the host's
// clocks, so the daemon and the data plane would disagree about each timeout, and about the end of a lease.
func TimeNamespace() error { return checkClockOffsets("/proc/self/timens_offsets") }

// checkClockOffsets reads a file in the format of time_namespaces(7). /proc shows the namespace of a process's children. That is
// also the namespace of this process: execve enters it, or else an older kernel would have refused to start Go's threads.
func checkClockOffsets(path string) error {
	offsets, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) { // the kernel has no time namespaces
		return nil
	}
	if err != nil {
		return fmt.Errorf("check the time namespace: %w", err)
	}
	for line := range strings.Lines(string(offsets)) {
		var clock string
		var seconds, nanoseconds time.Duration
		if _, err := fmt.Sscan(line, &clock, &seconds, &nanoseconds); err != nil {
			return fmt.Errorf("check the time namespace: read %s: %w", path, err)
		}
		if offset := seconds*time.Second + nanoseconds; offset != 0 {
			return fmt.Errorf("this process runs in a time namespace that shifts the %s clock by %v, "+
				"but the data plane reads the host's clock: start it in the host's time namespace, "+
				"or remove the offsets (timeOffsets in a container)", clock, offset)
		}
	}
	return nil
}

// clocks checks whether the daemon and the data plane read the same clocks.
func clocks(*checkInput) []finding {
	if err := TimeNamespace(); err != nil {
		return []finding{fail("", "%v", err)}
	}
	return []finding{ok("no time namespace shifts the clocks")}
}
