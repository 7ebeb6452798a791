// Package join gives open connections new legs.
//
// A Joiner follows the streams of each connection whose service has a session (package session). When a connection needs
// a leg, it has the data plane connect to a server, replays the session's journal there, and has the data plane switch the leg on
// at a boundary (proxy/bpf/core/join.h). With HTTP, a leg can also begin within an exchange (resume.go).
//
// The Joiner is driven by levels, not by edges: whatever wakes a connection, advance reads the data plane's state, compares
// it with what the connection needs, and sends the commands that are missing. So a lost command or event costs only time.
// The package does no I/O, and only Run reads a clock.
//
// docs/design/joins.md has the rules, and explains taps, holds, parked connections and the switch-on.
package join
