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
// connections. With few exceptions, each file uses only earlier files:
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
// Labels such as J5, R3 and H1 name the rules in proxy/dataplane/bpf/core/join.h and docs/design/comparison.md.
//
// A server's idle timeout restarts when a connection moves to another server, even if the previous server was about to close it.
package join
