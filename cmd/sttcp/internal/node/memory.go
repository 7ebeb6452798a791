package node

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// memoryLimit makes a busy daemon collect garbage earlier. It is soft, and four times the budget for copies of responses.
const memoryLimit = 512 << 20

// forbidCoreDumps keeps the daemon's memory, which contains the clients' passwords, out of core dumps. Only a process
// with CAP_SYS_PTRACE can then read it. See PR_SET_DUMPABLE in prctl(2).
func forbidCoreDumps() error {
	if err := unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0); err != nil {
		return fmt.Errorf("disable core dumps: %w", err)
	}
	return nil
}
