// Package model tests the plane's core (proxy/bpf/core) with a simulated client and two simulated servers. The real
// packages servers and compare take the process's part.
//
// The model checks the rules P1 to P5 (docs/ARCHITECTURE.md) after every packet, and the bytes that the client has at
// the end. Each client must be served about as well as on a direct connection, or what happened to it must be one of
// the named limits (limits.go).
//
// The package needs cgo: CGO_ENABLED=1 go test ./e2e/model. Without cgo it is empty.
package model
