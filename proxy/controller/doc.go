// Package controller is the control plane of a gateway.
//
// The data plane in the kernel (proxy/dataplane/datapath) forwards packets on its own. The Controller decides which servers it uses. If the
// daemon crashes or reloads, the data plane keeps forwarding, and the next daemon takes over the open connections.
//
// A single goroutine, called the loop, makes all decisions about servers. Other goroutines send it events, and read the state that
// it publishes.
//
// The Controller creates the components (wiring.go) and starts and stops them (controller.go). A component receives its dependencies when
// it is created and has no pointer to its owner. To notify a group, a component sends an event or calls a function that it was given. There
// are six layers:
//  1. The base. dataplaneConfig describes the services to the data plane. A groupState holds a group's decisions. A shardRole records whether
//     this gateway serves a shard and holds the shard's lease.
//  2. A service has its health checks and its published state.
//  3. The components that deal with single connections: the replicationBarrier and the ConnTableSync talk to the standbys,
//     the joinRunner runs the joiner, and the workerManager runs the worker processes. Package observe reads the data plane's events.
//  4. A group steps the state machine of package servers. Its dataplaneWriter writes the effects to the data plane, its publishers publish
//     the new state, and the state writer stores the decisions.
//  5. A Shard applies the election's decisions and watches its route and its paths to the servers.
//  6. The host, the periodicChecker and the Controller manage the whole gateway.
//
// Start reading at group.go. Each line below is a layer, and each file uses only earlier files:
//
//	kernel components loop dataplaneconfig decisions convergence role
//	probe writes service health
//	barrier replication joins workerreports workers
//	dataplanewriter removedservers publish logs staleregistry disconnects count conncloser batch group machine operations addressupdater statewriter
//	paths routewatch handoverdrain shard
//	host refusals bans inspect reload remove check controller status wiring
package controller
