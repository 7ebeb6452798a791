// Package cluster connects a node with the other nodes of its cluster, so that a standby gateway can take over a virtual IP with its open
// connections. A LocalNode ties six packages together:
//
//   - membership finds the nodes and detects their failures,
//   - link carries the messages between the nodes,
//   - election decides which gateway is active for a virtual IP,
//   - lease ensures that only one gateway serves a stateful service,
//   - insync decides how far a successor may trust its replicated connections,
//   - role combines election and lease in one state machine.
//
// A gateway sends its election state to all nodes, and replicates its connections to the other gateways. The unit that moves
// between gateways is the shard (configs.Shard), and each shard has its own ShardElection. A virtual IP has a single shard unless
// it uses `spread`, so messages and the log say "virtual IP" for a shard. "Decisions" are the encoded state of package
// servers, such as which server is primary and which is stale.
//
// docs/design/cluster.md describes the election, the handover and the lease.
//
// # With spread: who decides
//
// The gateway that serves the first shard decides about the servers' states, and holds the lease (the cluster's permission to
// serve stateful services). A service is not spread, but stays in the first shard, if its connections depend on each other, or if
// a connection can make a server stale (missing a write).
//
// The other gateways adopt the decisions of the first shard's gateway, except about health. Each gateway checks the servers from
// the address of one of its own shards, and uses its own results. In addition, it probes the servers from each of its shards
// every few seconds, so that the status shows if a firewall blocks one shard (proxy/controller/paths.go).
//
// If a gateway's routing daemon dies, the replies to its health checks no longer reach its shards' addresses. The gateway notices
// that, and hands its shards over. Without the addresses it cannot test whether routing works again. So it claims no shard until
// a router again sends it a packet for a shared address.
//
// A gateway that is cut off from the servers' network cannot forward packets to the other gateways either. But the routers may
// still reach it on another interface, and keep sending it clients. So it removes the shared address until its network is back.
// It keeps the address if the servers fail the checks of all gateways.
//
// # With spread: start and stop
//
// A starting gateway adds the shared address to `lo` as its last step. Until it serves shards, it forwards all packets to other
// gateways.
//
// On a clean stop, a gateway first hands its shards over, because its TLS worker still needs the shared address to close its
// connections. Then the gateway removes the address. It keeps forwarding packets until the routers have noticed, for at most 2 s.
package cluster
