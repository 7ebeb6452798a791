// Package order schedules the clients of a service with `serialize: true`, so that both servers execute all requests in the
// same order. It does no I/O and reads no clock.
//
// Only the connection that holds the service's token may send; this period is its time slice. The packets of other connections wait
// in a Queue. Queue.Step decides when the time slice is over, from two inputs: the servers' progress, as the data plane sees it,
// and the state of the protocol, as the holder's session has parsed it. All times come from one monotonic clock.
//
//	client A   client B        data plane            daemon           both servers
//	   |-- write ----------------->| A has the token --------------------->|
//	   |          |-- write ------>|-- B's packet ---->| queue             |
//	   |<-- 1 ---------------------|<---------------------------------- 1 -|
//	   |          |                |-- A is answered ->|                   |
//	   |          |                |<- token, packet --|                   |
//	   |          |                | B has the token --------------------->|
//	   |          |<-- 2 ----------|<---------------------------------- 2 -|
//
// # The token
//
// For each service, the data plane has a token, which a connection must hold to send new data or a FIN
// (proxy/dataplane/bpf/tc/order.h). The holder keeps the token until another connection needs it, so a single client never waits
// for the daemon. No connection needs it while the backup is stale or diverged.
//
// # The end of a time slice
//
// The daemon decides when the token holder's time slice ends (proxy/streams/order). From the data plane it learns how much each
// server has acknowledged and responded. From the connection's framer, the protocol parser that joins also use, it learns whether
// a request is in progress. The first matching case applies:
//
//   - The holder has received a response to each complete request. Its time slice ends at once, because an incomplete request has
//     no effect yet.
//   - The holder waits for a server that has acknowledged or responded less than the other server. Its time slice ends after
//     `lag.limit`, or when the gateway gives that server up. Otherwise requests of several clients would pile up at the slow
//     server, which could execute them in any order.
//   - The holder waits for a response. Its time slice ends after `serialize_timeout`, because the response may depend on another
//     client's request, as with a read that blocks.
//   - The holder has no protocol parser, and both servers have responded equally. Its time slice ends at once. After a long
//     request or several segments, it ends only after 2 ms of silence, because the data may have contained several requests, so
//     more responses may follow.
//
// Each of these timeouts starts at the token holder's last data. But new data extends a time slice only during its first
// `serialize_timeout`, or its first 100 ms if that is longer. So a client that never stops sending cannot keep the token.
//
// A server that has no response to send delays its ACK for 40 ms, which would hold up all waiting clients. So after 2 ms the
// daemon sends a TCP keep-alive, which makes the server acknowledge at once.
//
// # The queue
//
// The daemon serves waiting clients round robin, by IP address (proxy/streams/order/waitqueue.go). A service's queue holds at
// most 32 MiB, and one connection may use at most a sixteenth of the free space, in up to 1,024 packets. The daemon drops packets
// that do not fit, and the clients retransmit them.
//
// # Failures
//
//   - The daemon reloads. The holder keeps the token, and the next daemon inherits the queue.
//   - The daemon is absent for 0.5 s. The data plane passes the token on by itself. Waiting clients retransmit, and the first
//     packet after the end of a time slice gets the token.
//   - The daemon has crashed, and lost the state of a connection's protocol parser. That connection's time slices end as if it
//     had no parser.
//   - Another gateway takes over, planned or not. The token is not replicated, so the new gateway begins with a free token.
package order
