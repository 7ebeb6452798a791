// Package join adds a server to an open connection, either to restore the connection's backup or to replace its only server.
//
// A Joiner follows the requests and responses of each connection whose service has the key `session`. When a connection needs
// a server, the Joiner has the data plane connect to one, replays the client's login there, and then has the data plane start
// using the new server (proxy/dataplane/bpf/core/join.h). With HTTP, the new server can also continue a response (package resume).
//
// The Joiner is a reconciliation loop. Whatever wakes a connection, advance reads the data plane's state, compares it with what
// the connection needs, and sends the missing commands. A lost command or event therefore only causes a delay. The package does
// no I/O, and only Run reads a clock.
//
// This package runs the steps of a join. Its subpackages, which do not import it, provide the rest:
//   - follow holds the daemon's view of a connection, and schedules the connection's next check.
//   - pool chooses the server for a new leg, and queues the connection while no server has room.
//   - resume implements the rules for HTTP: retrying requests, probing a leg, and detaching an idle connection.
//   - meter measures HTTP requests, for the metrics and the request log.
//
// Start reading at advance.go. The files up to checkpoint.go deal with one connection, and the later files with all
// connections. This is a reading order:
//
//	result budget config replay policy attempt repeat hold tracked advance report checkpoint connset table joiner events export
//
// The package uses these terms:
//   - A leg is the connection between the gateway and one server. The switch-on puts a new leg into use.
//   - A tap is an event from the data plane with a copy of a segment's payload.
//   - The journal holds the requests that rebuild a session, such as the login.
//   - A boundary is a point at which all requests are answered.
//   - An obstacle is a reason why no other server could continue the session.
//   - During a hold, the client's new data goes to the daemon instead of the server.
//   - A parked connection passes no new data in either direction, and hides the server's close from the client.
//   - A detached connection is an idle HTTP connection without a server.
//
// Labels such as J5, R3 and H1 name the rules in proxy/dataplane/bpf/core/join.h and in package resume.
//
// A server's idle timeout restarts when a connection moves to another server, even if the previous server was about to close it.
//
// # A server returns
//
// The daemon follows both streams. The data plane sends the daemon a copy (tap) of each segment with payload, except for long
// bodies. A parser for the protocol, the framer (proxy/protocol/session), finds where requests and responses end, and records the
// journal. If the framer misses a byte that it needs, or sees session state that it cannot replay, the connection keeps working,
// but no server can join it.
//
//	client            data plane               daemon          s1 (primary)     s2
//	  |                   |<-- join --------------|                 |            |
//	  |                   |--- SYN, with the client's options ------------------>|
//	  |                   |<-- login (journal) ---|                 |            |
//	  |                   |--- login ------------------------------------------->|
//	  |                   |<-- response -----------------------------------------|
//	  |                   |--- response (tap) --->| equal under the masks        |
//	  |                   |<-- hold --------------|                 |            |
//	  |<-- response n ----|<----------------------------------------|            |
//	  |--- request n+1 -->|--- held (tap) ------->| at a boundary   |            |
//	  |                   |<-- switch on ---------|                 |            |
//	  |                   |<-- request n+1 -------|                 |            |
//	  |                   |--- request n+1 ------------------------>|            |
//	  |                   |--- request n+1 ------------------------------------->|
//
// A hold pauses a busy client (proxy/dataplane/bpf/core/hold.h), which might otherwise never be idle long enough for the
// switch-on. The client's new data waits in the daemon. A freeze begins with such a hold on all connections of the service.
//
// The switch-on is atomic (proxy/dataplane/bpf/core/join.h). The daemon's command states where it believes each stream ends, and
// the data plane refuses the command if its own positions differ. So a daemon that has not yet seen the latest data can delay a
// join, but cannot corrupt a stream. The new leg is on trial until its first response has matched the primary's.
//
// With `legs: 1`, the new leg replaces the old leg at the switch-on, and is called a late leg. If the old server closes first,
// the data plane parks the connection for up to 10 s (proxy/dataplane/bpf/core/park.h). A FIN within 20 ms after a response may
// be part of that response, so a drain waits that long before it moves an idle connection. If the server has failed after such a
// FIN, the connection moves only if the client sends a request within 3 s. Otherwise the client gets the FIN.
//
// After a server has reset its leg, a new backup joins a second later at the earliest. Two servers that refuse the same input
// reset one after the other. A backup that joined in between would know nothing of that input, and would keep the connection
// open.
//
// The kind of service determines when a join begins:
//
//   - Stateless, two legs: when a connection lacks a backup that protects it, and another server is up.
//   - Stateless, one leg: when its server is drained, at `thaw`, and with `on_failure: move` when its server fails; with HTTP,
//     only for a client that waits.
//   - Stateful: only within `server ready`; the legs are switched on during the freeze.
//
// These rules are in proxy/streams/join/policy.go, and for HTTP with one leg in proxy/streams/join/resume/policy.go.
//
// proxy/streams/join/pool allows at most 32 logins at a time on each server, and only one after a failure. If one of two servers
// closes an idle connection, the gateway reconnects only if that server has been down in the meantime. Otherwise the gateway
// would undo every idle timeout of the servers.
//
// # Joins in a cluster
//
// A join waits for the standby gateways. A new leg can have the same addresses and ports as the previous leg. A standby that took
// over with outdated state would then translate the new leg's sequence numbers wrongly. So the active gateway sends a marker, the
// barrier, after its replicated changes. It opens the leg when each standby has confirmed the barrier, or after two lease
// periods. In addition, the new leg's sequence numbers lie at least 64 MiB from the previous leg's, so the server ignores packets
// from a standby that has missed the barrier.
package join
