// Package node runs a node from its start to a clean stop: `sttcp run`.
//
// This package only starts, connects and stops the components of a node. Each component owns its state:
//
//   - host: the addresses on this host, the notify commands, and problems with the host's settings
//   - hostnames: the addresses of the servers' host names
//   - proxy: the data plane and the servers
//   - member: the gateway's roles in a cluster
//   - backend: the status, the admin interface and the metrics
//   - runstate and reload: what the next daemon inherits, and whether it can start
//
// The start of each component adds a clean-up step, and a clean stop or a failed start runs these
// in reverse order. If the daemon is killed, the data plane and the virtual IPs remain on the host, so that
// connections continue. The next start uses them, and leaves them there if it fails.
//
// The order of the steps matters:
//
//  1. Lock run_dir and state_dir, so that no other node uses their files. Check that the state files are readable,
//     before anything has changed. Read the previous daemon's record.
//  2. Remove virtual IPs that are no longer in the configuration, while the data plane still knows their services.
//  3. Watch the host's interfaces, then attach the data plane to them, so that no interface is missed. From here on it
//     opens new connections with the new configuration.
//  4. Add the virtual IPs to the host. Without the data plane, the kernel would reset existing connections.
//  5. Open the admin interface and the metrics, so that operators see the whole start and stop.
//  6. Start the proxy's health checks, joiner and worker.
//  7. Join the cluster, when the node can serve. It leaves only after its connections have ended or moved, so that
//     clean-up step comes before that of the proxy.
//  8. Add the addresses that all gateways share, because routers then send packets.
package node
