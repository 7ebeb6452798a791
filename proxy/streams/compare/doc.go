// Package compare is the daemon's part of the proof: the check that two servers have sent the same bytes. The gateway fails a
// connection over only if this check has passed.
//
// The data plane compares both streams (proxy/dataplane/bpf/core/proof.h). It needs the daemon in three cases:
//
//   - The bytes differ. A Conn compares copies of the bytes and ignores text that matches the service's masks, such as
//     dates.
//   - The responses really differ. A Conn looks for the next boundary, a point at which both servers have completed a
//     response. The comparison starts afresh there.
//   - Held bytes may pass, but no packet carries them: after a verdict, or because the gate has opened. A Conn releases them.
//
// The data plane sends copies of the start of each response, and a Conn reads further bytes from the Store if it needs them.
// The store frees bytes early, so the copies have gaps. Bytes that a Conn has not seen never count as
// equal. The package does no I/O and reads no clock.
//
// In the following cases, equal responses are treated as different or remain uncompared, so that a failover fails:
//
//   - The client lost a packet that the primary has not retransmitted. Either the packet had masked text, or the gate was open
//     while the store was crowded or more than 2 MiB were unacknowledged.
//   - A very busy client receives responses faster than the daemon applies the masks.
//   - A response that needs a mask passes just as the daemon or the gateway fails, or after 4 MiB of copies have piled up without a
//     daemon. The connection is unprotected until a boundary or a join. After a crash, neither comes on a busy HTTP connection.
//   - A paused client's window ends within masked text that differs, so that the mask cannot match in time.
//   - The backup is behind an open gate when a reload changes the size of the store.
//   - The connection is older than the last reload or takeover, and its client pipelines requests. The mask for Date then misses
//     the later responses. It can also apply to text in a body that looks like headers, as it always does in a stateful service.
//
// The visible leg is the leg whose bytes the client has received, and the shadow leg is the other leg. A compare event is the
// data plane's report of the comparison's state, and a verdict is the daemon's answer. See docs/design/comparison.md.
package compare
