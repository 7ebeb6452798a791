package join

import (
	"net/netip"
	"time"

	"sttcp/proxy/streams/join/follow"
	"sttcp/proxy/streams/join/pool"
	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/support/requestlog"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// DataPlane is what a Joiner needs from the data plane. The Joiner holds its lock during these calls.
type DataPlane interface {
	follow.DataPlane
	pool.DataPlane
	// SetHolding sets whether the data plane holds the new data of all connections of a service.
	SetHolding(service uint16, on bool)
}

// Config connects a Joiner to the rest of the gateway. The Joiner holds its lock while it calls the functions.
type Config struct {
	Plane    DataPlane
	Services []*catalog.Service // the services that have the key `session`
	// Header returns the PROXY header to send first on a new leg, or nil. The field may be nil if no service sends such
	// headers.
	Header func(service uint16, client, destination netip.AddrPort) []byte
	// CheckPort tests asynchronously whether a server's port accepts connections. It must not call answer synchronously,
	// because answer takes the Joiner's lock.
	CheckPort func(service uint16, addr netip.AddrPort, answer func(conn.PortState))
	// FlushTaps passes all pending taps of the data plane to Joiner.Tap. It may be nil. Unlike the other functions, it is
	// called without the lock.
	FlushTaps func()
	// StandbysKnow reports whether the standby gateways have confirmed the connection's current legs. A join polls it, and
	// connects only when it is true: a standby with older state could confuse the new leg with the previous leg. It is nil without
	// a cluster.
	StandbysKnow func(now time.Time, id conn.ID) bool
	// ShardOf returns the number of a connection's shard. It is nil if there is only one shard.
	ShardOf func(conn.ID) uint8
	// Budget limits the memory of the sessions. If it is exhausted, no server can join the connections of the clients that use the
	// most. It is nil if there is no limit.
	Budget *MemoryBudget
	// Shortages is notified when the MemoryBudget is exceeded. It may be nil.
	Shortages *clientnet.Shortages
	// Requests receives a line for each HTTP request, unless it is nil.
	Requests *requestlog.Log
	// TracksChanges enables Changed, which the caller must then call regularly.
	TracksChanges bool
	// OnResult is called at the end of each join, unless it is nil.
	OnResult func(Result)
	// OnFailover is called when another server has responded in place of an HTTP connection's only server, unless it is nil.
	OnFailover func(conn.Failover)
}
