package hostnet

import (
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ti-mo/conntrack"
)

// overflows is what ConntrackOverflowedSince has seen.
var overflows struct {
	sync.Mutex
	drops  uint32
	seenAt time.Time // when drops had last grown
	readAt time.Time
}

// readInterval limits how often the counters are read, because the death of a machine lets thousands of checks ask.
const readInterval = 20 * time.Millisecond

// ConntrackOverflowedSince reports whether the host may have dropped a packet since a time, because its connection tracking table was
// full. The kernel drops the first packet of a new connection then, also of the host's own, and tells the socket nothing.
//
// The kernel only counts these drops, so a drop gets the time of the first call that sees it.
func ConntrackOverflowedSince(since time.Time) bool {
	overflows.Lock()
	defer overflows.Unlock()
	if time.Since(overflows.readAt) < readInterval {
		return overflows.seenAt.After(since)
	}
	overflows.readAt = time.Now()
	if drops, isKnown := conntrackDrops(); isKnown && drops != overflows.drops {
		overflows.drops, overflows.seenAt = drops, time.Now()
	}
	return overflows.seenAt.After(since)
}

// conntrackDrops returns the number of packets that connection tracking has dropped. isKnown is false unless the table is nearly full,
// because the counter also has rare drops of other kinds.
func conntrackDrops() (drops uint32, isKnown bool) {
	if limit := conntrackSysctl("max"); limit == 0 || conntrackSysctl("count") < limit*9/10 {
		return 0, false
	}
	table, err := conntrack.Dial(nil)
	if err != nil {
		return 0, false
	}
	defer table.Close()
	processors, err := table.Stats()
	for _, p := range processors {
		drops += p.Drop
	}
	return drops, err == nil
}

// conntrackSysctl returns net.netfilter.nf_conntrack_NAME, or 0 without the kernel module.
func conntrackSysctl(name string) int {
	text, _ := os.ReadFile("/proc/sys/net/netfilter/nf_conntrack_" + name)
	n, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	return n
}
