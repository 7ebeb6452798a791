// Package tlsproxy terminates TLS for a service's clients and passes the plaintext to the data plane, which compares responses
// and fails over as for any other connection.
//
// If the servers use TLS too, the data plane's connection to each server (a leg) leads back to the worker. There a re-encryptor
// encrypts the leg for the real server:
//
//	client ==TLS== Serve --- plane -+- ServeReencryptor ==TLS== server 1
//	                                +- ServeReencryptor ==TLS== server 2
//
// PlainHandler is the same relay for a service without encryption.
//
// # The end of a stream
//
// The relay takes a buffer only when a socket is readable. A TLS peer can end its stream with `close_notify`, or with a bare FIN,
// as after a crash. The data plane carries a FIN in both cases. So the relay itself records how each peer has ended, and ends the
// stream to the opposite peer in the same way. A reset or a crash of the worker never becomes `close_notify`, which would make a
// truncated stream look complete.
//
// Before a planned handover or stop, the worker closes each TLS connection between two requests (docs/TLS.md). This is called a
// handover drain. To find that moment, a dialogue tracks the HTTP messages in both directions. It stops passing requests before
// the client has the end of the last response, and one lock guards both the close and the requests. So a request either gets its
// response or reaches no server, and the client can safely retry it.
//
// # STARTTLS
//
// With `tls.starttls`, the command STARTTLS and its answer pass through the data plane like any others. The client's relay and
// each re-encryptor find them with a recogniser of their own (proxy/protocol/starttls), and then perform the handshake. The
// client's handshake has the same limits and timeout as a handshake at the beginning of a connection.
//
// A server must get a byte within TLS if, and only if, the client has sent it within TLS. Three rules ensure that:
//
//  1. Plaintext that follows a client's STARTTLS, or a server's consent, resets that peer's connection (CVE-2011-0411).
//  2. A re-encryptor sends nothing after STARTTLS until it knows that the client has received the same answer as its own server
//     has given. Otherwise a backup that has refused would get the password in the clear. The client's hello carries that fact
//     between workers.
//  3. STARTTLS is a part of the session's journal, so the second rule also covers a server that joins. A reload that removes
//     `tls.starttls` discards the journals.
//
// # What a request costs
//
// The worker itself needs about as much processor time for a request as HAProxy. The rest of the cost is what lets a response
// survive its server: four packets pass the data plane and loopback, and the daemon follows the requests. That work is spread
// over many functions. These changes are not worth their cost:
//
//   - A single thread in the worker gains little under load, and handshakes and downloads could use only one core.
//   - MSG_MORE for a head whose body follows gains nothing under load, and the head of a slow response would wait for 200 ms.
//   - If the worker told the daemon what it has parsed, the daemon would save little, and would trust the sandboxed process.
//   - If the worker connected to the servers without the data plane, it would save most of the difference to HAProxy, but would
//     need a second implementation of retries and resumes.
//
// With `tls.servers`, a request passes the worker twice, and the data plane once more for each leg. The worker's send calls then
// cost far more than the encryption. A cheaper path would have to bypass the data plane.
//
// In a handshake, crypto/tls is the largest cost. About half of the time in Go's scheduler is the price of the spare threads that
// keep open connections responsive during a flood of handshakes (addThreadsInFloods).
package tlsproxy
