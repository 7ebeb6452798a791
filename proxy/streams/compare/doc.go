// Package compare is the daemon's part of the proof: the check that two servers have sent the same bytes. The gateway fails a
// connection over only if this check has passed.
//
// The data plane compares both streams (proxy/dataplane/bpf/core/proof.h). It needs the daemon in three cases:
//
//   - The bytes differ. A Conn compares copies of the bytes, and ignores text that matches the service's masks, such as
//     dates.
//   - The responses really differ. A Conn looks for the next boundary, a point at which both servers have completed a
//     response. The comparison starts afresh there.
//   - Held bytes may pass, but no packet carries them: after a verdict, or because the gate has opened. A Conn releases them.
//
// The data plane sends copies of the start of each response, and a Conn reads further bytes from the Store if it needs them.
// The store frees bytes early, so the copies have gaps. Bytes that a Conn has not seen never count as
// equal. The package does no I/O and reads no clock.
//
// The reference is the leg whose bytes the client has got, and the twin is the other leg. A compare event is the data plane's report
// of the comparison's state, and a verdict is the daemon's answer. See docs/design/proof.md.
package compare
