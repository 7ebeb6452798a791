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
// (resume.go) and H1 to H5 (http.go). In chunk schedules (chunks.go), the servers cut different chunks, and the model checks R7.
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
//
// # Steered and long schedules
//
// Random faults seldom hit a takeover, or a phase that lasts milliseconds. TestCrashes therefore steers its schedules to the
// moments at which the gate changes, and TestPhases must reach each transition, and each combination of a mode, a phase and a
// fault.
//
// A run normally covers only minutes. In the schedules of TestAges, however, up to 500 days and 4 GiB pass between two exchanges,
// and most faults strike afterwards.
//
// # Hostile clients and faulty backups
//
// In the schedules of TestHostileClient, the client completes its handshake and then sends segments with arbitrary numbers,
// flags, timestamps and bytes. The gateway owes such a client nothing, so only P8 to P10 are checked after its first invalid
// segment. The model has no IP headers; e2e/scenarios/hostile adds TTLs, checksums and ICMP with a real gateway.
//
// In the schedules of TestFaultyBackup, the backup closes, resets or hangs at any byte, while the primary is slow or busy.
// e2e/ordinarydays has a test of the same name with a real gateway.
//
// # Limits and waits
//
// Each limit may excuse only a fixed share of the runs. The runs are hostile on purpose, so these shares say nothing about a real
// network.
//
// A limit excuses only an error that occurs within 10 s. A longer wait needs a reason (e2e/model/wait.go): a direct
// connection to the client's server would wait too, no daemon that knows the connection is running, or one of four combinations of
// independent failures has struck.
//
// # Tests of the model itself
//
// TestAgree feeds the model's packets to the real eBPF program in the kernel and compares the results.
// e2e/model/mutations_test.go puts one deliberate bug at a time into the core and requires the model to find it.
package model
