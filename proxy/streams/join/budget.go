package join

import (
	"net/netip"
	"sync/atomic"
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/types/conn"
)

// overBudget is the reason why a connection cannot move after its session was dropped to stay within the MemoryBudget.
const overBudget session.JoinObstacle = "the gateway's sessions have exceeded node.session_memory"

// MemoryBudget limits the memory of a gateway's journals, buffers and checkpoints. Its methods may be called concurrently.
type MemoryBudget struct {
	Limit int // bytes; constant
	used  atomic.Int64
}

// Add adds n bytes to the memory in use; n may be negative. It reports whether the total is within the limit.
func (b *MemoryBudget) Add(n int) (fits bool) { return b.used.Add(int64(n)) <= int64(b.Limit) }

// Used returns the bytes in use.
func (b *MemoryBudget) Used() int { return int(b.used.Load()) }

// One goroutine parses the taps of all connections. A client that sends millions of empty lines could keep that goroutine busy
// until the ring buffer overflows, and other connections would then lose taps. Each client is therefore limited to maxParts
// parts per parsingPeriod, which takes about a fifth of a CPU (H11).
const (
	maxParts, parsingPeriod = 500_000, 100 * time.Millisecond
	// ordinaryParts is the number of parts up to which a tap is exempt from the limit. This lets the client's ordinary connections
	// keep their sessions, along with those of other users behind the same address.
	ordinaryParts = 128
)

// tooCostly is the reason why a connection cannot move after it has exceeded maxParts.
const tooCostly session.JoinObstacle = "its client has sent more than 5 million lines or messages a second"

// parseRateLimit counts the parts (see session.Session.Parts) that each client of a service has sent in the current period.
type parseRateLimit struct {
	since time.Duration // conn.Tap.Time of the period's first tap; by the daemon's clock, a backlog would look like a burst
	parts map[clientnet.ID]int
}

// add counts the parts in a tap and reports whether its client is within the limit.
func (p *parseRateLimit) add(from netip.Addr, t *conn.Tap, parts int) (fits bool) {
	if t.Kind != conn.TapRequest || parts <= ordinaryParts {
		return true
	}
	if p.parts == nil || t.Time-p.since >= parsingPeriod {
		*p = parseRateLimit{since: t.Time, parts: map[clientnet.ID]int{}}
	}
	client := clientnet.Of(from)
	p.parts[client] += parts
	return p.parts[client] <= maxParts
}
