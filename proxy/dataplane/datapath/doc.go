// Package datapath loads the data plane (proxy/dataplane/bpf) into the kernel, attaches it to the gateway's interfaces, and controls
// it.
//
// The data plane forwards each client's connection to one or two servers, without a socket on the gateway. Its programs and maps are
// pinned, so it keeps forwarding while no daemon is running. The next daemon takes them over with Open.
//
// Start reading at datapath.go. A Datapath consists of these components, none of which refers back to the Datapath:
//
//	Network          attaches the data plane to interfaces and listeners, and gives it the routes
//	ServiceTable     writes the services, with their servers and shards
//	RuntimeSettings  sets a service's gate, freeze and lease
//	ServerTable      sets the states of servers and counts what they have missed
//	RecheckQueue     applies such changes to idle connections
//	ConnReader       reads connections
//	CommandSender    sends commands and segments for a connection
//	EventReader      passes events to the daemon, and runs the queues of maxconn and serialize
//	Store            reads and frees the payload that waits for the comparison
//	CounterReader    reads the counters
//	Housekeeping     sends keep-alives, probes and timeouts
//	Heartbeater      sends the daemon's heartbeat
//	ShardRoles       sets whether this gateway is active or a standby
//	Replication      exchanges connections with other gateways
//
// The subpackages do not depend on the connection table:
//   - attach attaches programs by tcx or by tc filters.
//   - relay manages the veth pair through which the daemon sends commands and packets.
//   - netdev configures interfaces and their offloads.
//   - bpffs manages the directory of the pinned maps.
//   - bpfmap provides operations on any eBPF map.
//   - ctypes converts C values between builds, for upgrades and for replication.
//
// The files are layered, one layer per line below: basic types, the connection table, loading, services, operations on connections,
// replication, and the top level. With few exceptions, each file uses only earlier files:
//
//	gen plane_bpfel clock config service
//	entry slots flows table shares timers probes suspect schedule index ports store evict
//	layout loader upgrade memory network
//	heartbeat settings servicetable shards configure
//	conflicts queries commands recheck servers held deadlock housekeeping maxconn serialize wakeups events counters
//	roles records remoteclients replicate apply takeover handover
//	datapath supported
//
// docs/design/dataplane.md describes the connection table. This package and proxy/dataplane/bpf/tc use these terms:
//
//	slot            a connection's index in the table, the same on all gateways
//	entry           the state of the connection in a slot
//	record          an entry as it is replicated to other gateways
//	resting         idle: nothing changes until the connection's next packet. All other connections are busy
//	port range      the ports of one source address
//	pool            the source addresses from which a server can be reached
//	suspect         said of a leg whose server may have restarted, until the leg answers a probe
//	charge          the maxconn counters (of servers, service and client) that include a slot's connection
//	service shard   the connections of one service in one shard, which move between gateways together
//	takeover epoch  how often this gateway has taken a service shard over. Connections of an earlier epoch must be recovered
//	share           the slots in which one shard may open connections
//	stash           a pinned map in which a daemon leaves its sessions or queues for the next daemon
package datapath
