// Package hang decides whether a server's program hangs. The kernel of such a program still accepts connections and acknowledges data,
// so on one connection a hang looks like a slow request. The decision therefore uses evidence about the whole server:
//
// A server hangs if a client has waited lag.limit for it, its program has shown no sign of life in that time or within a second of a
// question, and another server's program has.
//
// A sign of life is a response begun on any connection, or a reaction to the question. The question is a health check or an empty
// connection, and is the caller's job. Without the last condition, two printers that are out of paper would blame each other.
//
// A program whose handlers are all stuck may still react to the question. Its reactions therefore stop counting once clients have waited
// for 16 times lag.limit without any response.
//
// The package does no I/O and reads no clock. A Detector is not safe for concurrent use.
//
// # Evidence
//
// The model (e2e/model) uses this package too. The data plane only supplies evidence: when each server last began a response, and
// a report every second while a client waits (report_if_late). proxy/servers/health/hang.go asks the questions.
//
// # Innocent servers that look hung
//
// A slow request and a stuck handler differ only in that one of them ends, so no single deadline serves both. The rule has a
// short deadline for a program that is deaf, and a long one for a program that reacts. e2e/scenarios/hangs runs such
// cases with real programs:
//
//   - A slow primary beside a broken backup looks like a stopped primary, but it reacts to the question. If all its workers are
//     busy, it still responds to other clients. If its only worker is busy, the only evidence is the silences after which it has
//     responded before.
//   - A slow server that may not be asked looks like a stopped one, and cannot show life while it is down. So its first verdict is
//     short, and each further verdict without a response in between lasts twice as long.
//   - A job that exceeds the long deadline looks like stuck handlers. Nothing tells them apart, so the primary is replaced.
//   - If both servers pause an upload, that looks like one hung server with a small buffer. But both react, or neither. The
//     suspect's second begins when the other server shows life, so that both can resume together.
//   - A client that forges or loses segments, or does not read, makes a server look hung. But the server reacts, or the client's
//     window is closed. In a stateless service, such a connection counts only together with an unanswered question (P10).
//   - A stateful primary that awaits input, and whose backup has reset, looks like a stopped primary that would reset too. So the
//     backup's reset counts only after the primary's sign of life. The question first frees a worker that the watch occupies. A
//     primary that has never reacted to the watch is not asked, and keeps its place.
//   - A slow backup after the primary's idle close looks like a hung backup, but it reacts. If it does not, the client is reset,
//     since a direct connection would have been closed.
package hang
