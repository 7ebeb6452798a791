// Package compare is the daemon's part of the proof that two servers have sent the same bytes.
//
// The data plane compares both streams by their digests (proxy/bpf/core/proof.h). It needs the daemon in three cases:
//
//   - The digests differ. A Conn compares its copies of the bytes under the service's masks.
//   - The responses differ. A Conn looks for the next boundary, from which the proof can begin anew.
//   - The gate holds bytes that it cannot prove or forward alone. A Conn proves them and returns them.
//
// The copies have gaps, because the data plane limits them. Bytes that a Conn has not seen never count as equal.
// The package does no I/O and reads no clock.
//
// The leg whose bytes the client has is the reference, and the other one is its twin. See docs/design/proof.md.
package compare
