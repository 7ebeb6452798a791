// Package controller is the control plane of a gateway.
//
// The data plane in the kernel (proxy/dataplane/datapath) forwards packets on its own. The Controller decides which servers it uses. If the
// daemon crashes or reloads, the data plane keeps forwarding, and the next daemon takes over the open connections.
//
// A single goroutine, called the loop, makes all decisions about servers. Other goroutines send it events, and read the state that
// it publishes.
//
// The loop never blocks. Other goroutines write to disk, ask the voters and count connections, and report their results as
// events. The goroutine that stores the decisions is the state writer (statewriter.go). The published state is an immutable
// snapshot.
//
// A group's primary is the preferred server for new connections. In a stateful service, it is the primary of every connection.
// The code calls it the active server while clients may get its responses; during a change of the primary, no server is active.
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
// Start reading at group.go. This is a reading order of the files, with one line for each layer:
//
//	kernel components loop dataplaneconfig decisions convergence role
//	probe writes service health
//	barrier replication joins workerreports workers
//	dataplanewriter removedservers publish logs staleregistry disconnects count conncloser batch group machine operations addressupdater statewriter
//	paths routewatch handoverdrain shard
//	host refusals bans inspect reload remove check controller status wiring
//
// # Follow a server's failure
//
//  1. health.Monitor counts failed checks, and reports a servers.HealthChanged event (proxy/servers/health/diagnosis.go).
//     eventSender.report posts it to the loop.
//  2. servers.Group.Step finds the server's new state (statelessPolicy.use in proxy/servers/stateless.go), and returns the effect
//     servers.SetServerState.
//  3. group.carryOut applies it: dataplaneWriter.setServer writes the state to the data plane, and has it recheck the
//     connections. Then group.publish passes a new state.Service to the joiner and the workers.
//  4. In a connection with two legs, watch_legs (proxy/dataplane/bpf/core/progress.h) marks the server's leg as failed if the
//     connection is waiting for that server, and the other server can continue. Then apply_failures calls drop_leg
//     (proxy/dataplane/bpf/core/failover.h). A busy connection has often failed over before the health checks notice anything. An
//     idle connection fails over at its next request.
//  5. If the service has a session, the joiner finds the connections that lack a leg (proxy/streams/join/policy.go), and adds a
//     leg as soon as another server is up. If the failed server was a connection's only server, the data plane hides its FIN or
//     RST from the client in the meantime (proxy/dataplane/bpf/core/park.h), and the new server resumes the requests in flight.
//     An idle HTTP connection gets no leg until its next request (proxy/dataplane/bpf/core/detach.h).
//
// In a stateful service, the observer passes the data plane's report to the loop instead. The package comment of proxy/servers
// describes the remaining steps.
//
// # Follow server drain
//
//  1. The command goes over the admin socket to ops.Runner.Run, which calls runningOperation.drain
//     (proxy/operator/ops/server.go). That runs in the request's goroutine, not in the loop.
//  2. group.Do makes the loop call servers.Group.Do, which sets the server's admin state. group.carryOut applies the effects, so
//     the data plane gives the server no new connections. A server of a stateful service becomes stale instead, as after a
//     failure.
//  3. Busy connections leave the server at their next request. The joiner moves the connections that have a session. leaveIdle
//     removes the server from the remaining idle connections that have two legs.
//  4. An inventory lists the connections, and inventory.Connection.Risk says which connections still depend on the server. The
//     operation waits for these connections if their service has a session; with `--timeout`, it waits for all of them. Then it
//     reports whether it is safe to stop the server.
//
// With `spread`, all gateways take part (cmd/sttcp/internal/spread).
//
// # Follow a reload
//
// A reload replaces the whole daemon, so a reload, an upgrade and the restart after a crash all run the same code.
//
//  1. lifecycle.Reload (cmd/sttcp/internal/node/lifecycle.go) lets the new binary check the configuration and the state
//     (reload.CheckState, FixedSettings; see docs/OPERATIONS.md).
//  2. In a cluster, the daemon gets a longer lease (cluster/role) to cover the reload. Then it shuts its components down.
//     Controller.Detach and Controller.Close leave the data plane, the addresses and the child processes (socket keeper and
//     worker) in place, and save the sessions in a pinned map.
//  3. The daemon executes the new program in its own process. The data plane keeps forwarding in the meantime.
//  4. gateway.start runs as at any start. controller.New finds the pinned maps (datapath.Open), and continues from the stored IDs
//     and decisions. Controller.Intercept writes the new services to the data plane, and Controller.Start takes over the sessions
//     and the old worker, and starts a new one. A file (cmd/sttcp/internal/node/runstate) carries the roles, the counts of checks
//     and the host names over.
//  5. If that start fails, the daemon executes the previous program with the previous configuration. It has inherited both as
//     open files (cmd/sttcp/internal/cli/rollback.go).
//
// # Bursts of check results
//
// The death of a machine fails the checks of all its services, and each decision of a group visits all of them. So a group with
// many services decides once for a burst of results: at once for the first, and then at most once in 0.4 ms for each of its
// services (checkBatch).
//
// # A route that follows late
//
// In a routed network, packets reach the new gateway only when BGP or a cloud's API has moved the route. Until then, healthy
// servers would seem dead. So after each takeover, the gateway tests the route: it sends each server a SYN from the source
// address of the forwarded connections, and, if no reply comes, another SYN from its own address. On a shared LAN the first SYN
// is answered, and there is no wait. A fixed delay would instead slow down every takeover, and hide a server that has really
// failed.
//
// If a server replies only to the gateway's own address, its route has not moved yet. Health checks then use the gateway's own
// address, and all gateways pause the service. The pause has two reasons. If the previous gateway kept forwarding, the state that
// it has handed over would become outdated. And while only one server's route has moved, each gateway would hear only one server,
// and drop the other. The pause expires unless the daemon renews it, so a data plane whose daemon has died soon forwards again.
//
// Until the test has ended, a silent virtual IP proves nothing. So if the new gateway dies during the test, the standbys wait
// three more leases, in case only its daemon restarts. Clients then pause for about 7 s.
package controller
