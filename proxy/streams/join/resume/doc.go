// Package resume implements the joiner's rules for HTTP, whose requests can be retried on another server. It has three main types:
//   - OpenRequests decides whether and when a connection's open requests may be retried.
//   - CatchUp checks that the new server reproduces what the client already has.
//   - Policy decides when a connection with one leg leaves its server, and how long it stays without a server.
//
// Package join calls these types, connects to the new server and switches the leg on. Its documentation explains the terms, and
// its lock guards all state here.
//
// A head is the first line and the headers of an HTTP message. docs/HTTP.md describes what operators see, and the limits.
//
// # The rules
//
//   - R1: Requests are repeated only if all open requests are GET, HEAD or OPTIONS. PUT and DELETE are not repeated, because a
//     hung server may wake up and execute its copy after a newer write. See proxy/protocol/session/inflight.go.
//   - R2: With one leg, a new request never reaches two servers. The new server gets only what the daemon repeats, and the data
//     plane refuses to switch to it if the client has sent more since. See may_resume_at in proxy/dataplane/bpf/core/join.h.
//   - R3: The former server stays connected until the new server has matched all bytes that the client may have. So if the
//     servers' files differ, neither a drain nor a false "down" breaks the download. See proxy/streams/join/resume/catchup.go.
//   - R4: A request is given up when two servers have failed on it while the client received nothing. So a request that crashes
//     its server cannot crash all servers, but a long download survives many failures. See
//     proxy/streams/join/resume/failedservers.go.
//   - R5: If nothing can be repeated, the client gets the server's own FIN or RST, as on a direct connection. See
//     proxy/streams/join/hold.go.
//   - R6: A drain also moves responses that are in progress. The drain ends when the leg to the drained server is gone. See
//     proxy/streams/join/resume/requests.go.
//   - R7: With one leg, the new server may cut a body into other chunks. The client gets bytes in new chunks only when no gateway
//     can continue with the former leg. See proxy/streams/join/resume/bridge.go.
//
// With `legs: 1`, further rules say when a connection changes its server. The gateway connects to a server only when a request is
// waiting. Health checks decide where new requests go, but a failed check alone does not move a request in flight. An overloaded
// server fails its checks too, and repeating its requests would overload the other servers.
//
//   - H1: An idle connection needs no leg. If its server closes it, is down or is drained, the connection is detached. Its next
//     request, of any method, is held and balanced like a new connection. See proxy/streams/join/resume/policy.go.
//   - H2: An idle connection has no session state, so a new daemon follows it again after a crash. After a takeover, a detached
//     connection gets a FIN. See proxy/dataplane/bpf/core/detach.h.
//   - H3: A safe request is repeated only if its server has closed, or is down and silent or stalled (docs/HTTP.md). See
//     proxy/streams/join/resume/probe.go.
//   - H4: A drain waits for the server to begin its response. Only then is the response moved to another server. See
//     proxy/streams/join/resume/policy.go.
//   - H5: If a response has no length, the server's FIN passes at once, and never becomes a reset. The exception is a safe
//     download of 1 MiB or more: the daemon checks the server's port, and resumes the download if the port refuses. See
//     proxy/dataplane/bpf/core/close.h.
//   - H6: Without `Content-Length`, `ETag` or `Last-Modified`, a resume fails unless the new server catches up within 3 s, or is by
//     then on course for 5 s, plus 1 s for each 8 MiB. This stops attempts to resume a live feed. See
//     proxy/streams/join/resume/catchup.go.
//   - H7: Interim responses and the headers that describe the connection are not compared. If both responses have the same strong
//     `ETag`, only the headers that describe the content (docs/HTTP.md) must match. See proxy/streams/join/resume/head.go.
//   - H8: The default health check (docs/BALANCING.md) adds little load, and never makes the service refuse all clients. See
//     proxy/servers/health/request.go.
//   - H9: When a server returns or is added, each connection's next request is balanced again. While clients wait at a server's
//     `maxconn`, connections are detached after each response. See proxy/streams/join/connset.go,
//     proxy/streams/join/pool/maxconn.go.
//   - H10: The gateway never repeats a forwarded write, or a GET whose body could hide a request. If the leg of such a request
//     or of a stream ignores probes for `lag.limit` at a server that is down while another server is up, the client gets a reset. A
//     takeover loses the open requests, so a leg that then ignores probes for 3 s at such a server ends the same way. See
//     proxy/streams/join/resume/probe.go.
//   - H11: When session memory or the ring buffer runs short, the client that uses the most loses its protection first. So does a
//     client that takes a large part of the parser's time. See proxy/streams/join/table.go, proxy/streams/join/budget.go,
//     proxy/dataplane/bpf/tc/events.h.
//
// # While nothing fails
//
// The data plane keeps a running digest of the bytes that the client gets, and reports its value with each tap (a copy of payload
// for the daemon). For each safe request, the daemon stores the request, the response's head, and the digest at the start of the
// response. It forgets them when the client has acknowledged the whole response.
//
// Bodies are normally not copied to the daemon (proxy/dataplane/bpf/tc/http_lengths.h). Of a chunked body, the daemon stores the
// sizes of the chunks (protocol.ChunkLayout).
//
// # A server fails
//
//	client              data plane            daemon            s1           s2
//	  |--- GET ---------->|--- GET ------------------------------>|            |
//	  |<-- head, 1-3000 --|<-- head, bytes 1-3000 ----------------|            |
//	  |                   |<-- FIN -------------------------------x            |
//	  |                   |--- parked ----------->| 3000 of 9000 bytes         |
//	  |                   |<-- join, GET ---------|                            |
//	  |                   |--- SYN, GET -------------------------------------->|
//	  |                   |<-- head, bytes 1-3000 -----------------------------|
//	  |                   |--- taps ------------->| the heads are equal under the masks,
//	  |                   |                       | and the digests agree at 3000
//	  |                   |<-- switch on ---------|                            |
//	  |<-- 3001-9000 -----|<-- bytes 3001-9000 --------------------------------|
//
// The resume takes these steps:
//
//  1. The data plane hides the server's FIN or RST from the client, and pauses (parks) the connection until the daemon decides
//     (proxy/dataplane/bpf/core/park.h). A FIN passes at once only if the response's head has announced it. A server that hangs
//     or is cut off sends neither, so health checks and probes must detect it (H3). If a program dies while its client is not
//     reading, the FIN waits behind the unsent bytes, and the resume begins when the client has read them. The data plane stops
//     waiting for a daemon that has sent no heartbeat for 1 s, or for 5 s within a body, where the FIN could only truncate the
//     response.
//  2. The daemon first reads all pending taps of the connection, because they may show that the response was complete.
//  3. The daemon repeats the open requests to the new server, and receives the responses. It compares each head (docs/HTTP.md)
//     with the head that the client has received. It then computes a digest of the client's heads and the new server's bodies.
//  4. The daemon compares this digest with the data plane's digest of the delivered bytes. Offsets have 64 bits, so a response
//     may have any length. If the client has received nothing yet, there is nothing to compare, and the resume is a plain retry.
//  5. The connection switches to the new server when the client has acknowledged all compared bytes. The new server's window has
//     ended about there, so it retransmits at most one segment ("A client that pauses" in docs/design/comparison.md).
//
// If the former server is still sending, as during a drain, the new server catches up in rounds. Each round compares up to what
// the client had when the round began. After a round of less than 100 ms, the daemon pauses the former server, so that the next
// round is the last. A server that joins as a backup needs no such pause. It becomes a lagging backup after its first round, and
// the data plane continues the comparison.
//
// # Other chunks
//
// The daemon puts the new server's data into the client's chunks (protocol.Rechunker), so the digest and the repair of lost bytes
// work as for any body. A digest of the decoded data would not do: the daemon skips large chunks unseen, and a client that has lost
// packets needs the old framing again.
//
// Unless both streams then stand at the same place in a chunk, the client needs a bridge: the rest of its open chunk, and the size
// of a chunk that ends where the server's does. Between steps 4 and 5:
//
//  1. The client has acknowledged all compared bytes, and the connection is parked.
//  2. The daemon prepares the bridge from the new server's next bytes.
//  3. The data plane resets the former leg, and the standbys confirm that. A server that had missed its RST could otherwise
//     continue its own chunk after a takeover.
//  4. The daemon sends the bridge, and retransmits it like lost bytes. The data plane digests and taps it like any response, so
//     the next resume needs no special case.
//
// From step 3 to the switch-on the connection has no leg, so a takeover or a crash of the daemon resets the client.
//
// # A connection without a leg
//
// No server has seen the held request of a detached connection (H1), so even a POST may go to any server. A write that was
// already forwarded is never sent again, even if the server closed without acknowledging it. Node.js, for example, still executes
// a request that arrives after `socket.end()`.
//
// When a standby takes over from a failed gateway, it closes the detached connections. The standby cannot know whether the failed
// gateway had just forwarded a request. If the standby sent the client's retransmission to a server, a write could run twice.
// Closing an idle connection costs an HTTP client only a new handshake. A planned switchover transfers the exact state, so these
// connections stay open.
//
// Only HTTP connections with `legs: 1` are detached. With two legs, the point of the backup is to be connected before a failure.
// In other protocols, a server may close on purpose to end a login, and may send without a request. There the daemon checks
// whether the server still listens, and moves the connection at once if it does not.
//
// # A client that has lost bytes
//
// A server may die while the client has lost one of its packets, but has received later packets. The new server may fill that gap
// only after it has matched those later bytes too, or the client could get a mix of two responses. So the daemon buffers the new
// server's bytes from the gap on, at most one receive window of the client, and sends them once the comparison has succeeded
// (proxy/streams/compare/retransmit.go).
//
// # Rejected alternatives
//
//   - Requesting only the rest, with `Range` and `If-Range`, would save the time for repeating the beginning. But nginx derives
//     its strong `ETag` from a file's time and size, so it can respond with 206 for a wholly different file. The client would get
//     a mix of both files. An overlap is no proof either: two disk images can have the same empty region.
//   - An event stream could be continued by asking another server for the events after the client's `Last-Event-ID`. But if a queue
//     feeds the stream, each event goes to only one request. The gateway's request then takes an event that the client never gets,
//     and during a drain the client sees no error. No comparison can prevent that, because the request itself does the harm.
//   - Letting the new server catch up as a backup in the data plane would save the copies to the daemon, but sequence numbers can
//     be compared only up to 1 GiB apart.
package resume
