// Package model tests the data plane's core (proxy/bpf/core) with a simulated client and two simulated servers. The real
// packages servers and compare take the daemon's part.
//
// The model checks the rules P1 to P6 (docs/ARCHITECTURE.md) after every packet, and the bytes that the client has at
// the end. Each client must be served about as well as on a direct connection, or what happened to it must be one of
// the named limits (limits.go).
//
// In join schedules (plan.go) the service has a session, and an operator interrupts the servers in turn. The real packages
// join and session give the connection new legs. The model also checks J1 to J5, and that each join succeeds in time
// unless a limit prevents it (joinlimits.go). Resume schedules do the same for HTTP, and check R1 to R5 (resume.go)
// and H1 to H5 (http.go).
//
// The package needs cgo: CGO_ENABLED=1 go test ./e2e/model. Without cgo it is empty.
package model
