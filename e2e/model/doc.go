// Package model tests the data plane's core (proxy/dataplane/bpf/core) in a deterministic simulation of a client, two servers and a
// network. The real packages servers and compare play the daemon. A schedule, generated from a seed, describes one run: its
// requests, TCP options and faults.
//
// The model checks the invariants P1 to P7 (docs/ARCHITECTURE.md) after every packet, and the client's bytes at the end. Each
// client must be served about as well as on a direct connection. Otherwise a named limit must explain the failure: a known
// and documented case, such as the loss of both servers (limits.go).
//
// In join schedules (plan.go), a simulated operator stops and restarts the servers in turn, and the real packages join and
// session add them to the open connection again. The model then also checks J1 to J5 (proxy/dataplane/bpf/core/join.h), and that each
// join succeeds in time unless a limit prevents it (joinlimits.go). Resume schedules do the same for HTTP, and check R1 to R5
// (resume.go) and H1 to H5 (http.go).
//
// In hostile schedules (hostile.go), the client forges segments for its own connection, and the model checks P8 to P10. In backup
// schedules (backup.go), only the backup has a fault, and the model checks P11.
//
// In habit schedules (habits.go), the endpoints behave like other systems than Linux.
//
// Each run may make only the transitions of phase.h, and reach only the phases of its mode (phase.go). Phase schedules let each
// kind of fault strike in each phase of each mode (steered.go).
//
// The package needs cgo: CGO_ENABLED=1 go test ./e2e/model. Without cgo it is empty.
package model
