// Package front contains what the worker and its protocols know of each other.
//
// Two servers never produce the same ciphertext. So a service with `tls` or `ssh` needs termination: the worker, a process
// without privileges, stands in front of the data plane and decrypts, and the servers' responses are compared in the clear.
// A service with `accept_proxy` needs it too, because the real client must be known before the data plane chooses a server.
// The packages in this folder are:
//
//	supervisor  starts and watches the workers; it runs in the daemon
//	control     the messages between the supervisor and a worker
//	keys        reads and checks certificates and keys
//	worker      accepts clients, bounds them, and passes each one to a Handler
//	ticket      the worker's way into the data plane
//	loads       the data plane's counts of legs, for the choice of servers
//	tlsfront    the Handlers for TLS and for plain TCP
//	sshfront    the Handler for SSH
//
// docs/design/termination.md describes how they work together, and explains tickets, the door, callers and stand-ins.
package front

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"sttcp/proxy/catalog"
	"sttcp/proxy/conn"
)

// Handler serves the clients of one service.
type Handler interface {
	// Serve returns when the client's connection has ended and nothing is left to do for it. When ctx ends, it must
	// reset all its sockets and return at once, with conn.EndKilled.
	Serve(ctx context.Context, client Client) End
}

// Client is a connection that the worker has accepted.
type Client interface {
	// Conn returns the socket, from which the worker has read any PROXY header. The worker closes it after Serve, and during the
	// handshake if time or room runs out.
	Conn() *net.TCPConn
	// Caller returns the real client. Behind a balancer, that is not the socket's peer.
	Caller() Caller
	// TakeProcessor waits until the handshake may compute, so that a flood of handshakes leaves time for open connections. The Handler
	// calls it when it has input, and ReleaseProcessor before it waits for the client. Both may be repeated, and do nothing after the
	// handshake. An error means that the worker has aborted the client.
	TakeProcessor() error
	ReleaseProcessor()
	// EndHandshake reports that the key exchange is complete. The client now has the longer time for its login, or to reach a server.
	EndHandshake()
	// Admit reports that the handshake and the login are complete, so their bounds no longer apply. describe is nil if
	// the data plane's table shows the connection.
	Admit(describe Describe)
	// OnDismissal sets a function that the worker calls before a planned handover or stop, possibly at once or repeatedly. It must not
	// wait. The Handler then closes the connection in order as soon as it rests. If only silence shows that, it must last for quiet.
	OnDismissal(dismiss func(quiet time.Duration))
	// ShowExchange sets a function that returns the connection's latest exchange, and must not wait. quiet is as for OnDismissal.
	ShowExchange(latest func(quiet time.Duration) Exchange)
}

// Exchange is what passes on a connection between two rests, such as a request and its response.
type Exchange struct {
	Number uint64 // increases when a client of HTTP/1 begins its next exchange
	IsOver bool   // the connection rests, so a dismissal would close it at once
}

// Hello is what a client of TLS has asked for, as far as the gateway has agreed. All fields may be empty.
type Hello struct {
	ServerName string // RFC 6066, 3
	Protocol   string // RFC 7301
	// Arrival is Caller.To if the caller has an announced destination. A stand-in gets only that one from the data plane.
	Arrival netip.AddrPort
}

// Caller contains the addresses of a client's connection to the gateway.
type Caller struct {
	From, To  netip.AddrPort
	Announced netip.AddrPort // the destination in the PROXY header of a balancer in front, or zero
	IsCheck   bool           // the client is that balancer itself, as in its health checks
}

// Destination returns what the client has connected to. The servers' PROXY header and the log name it.
func (c Caller) Destination() netip.AddrPort { return cmp.Or(c.Announced, c.To) }

// CallerOf returns the addresses of an accepted TCP connection.
func CallerOf(conn net.Conn) Caller {
	unmap := func(a net.Addr) netip.AddrPort {
		at := a.(*net.TCPAddr).AddrPort()
		return netip.AddrPortFrom(at.Addr().Unmap(), at.Port())
	}
	return Caller{From: unmap(conn.RemoteAddr()), To: unmap(conn.LocalAddr())}
}

// Reset closes a connection by a RST.
func Reset(conn *net.TCPConn) {
	_ = conn.SetLinger(0) // both fail only if it is closed already
	_ = conn.Close()
}

// Service is what a Handler knows about its service. All methods may be called concurrently.
type Service interface {
	// Dial opens a connection for a caller to the data plane, which chooses the servers and compares their responses.
	Dial(ctx context.Context, caller Caller) (*net.TCPConn, error)
	// DialServer opens a connection for a caller to the server with an ID. The data plane gives it the service's source
	// address and PROXY header.
	DialServer(ctx context.Context, caller Caller, server uint16) (*net.TCPConn, error)
	// AskForHello returns the hello of a caller that another worker serves.
	AskForHello(ctx context.Context, caller Caller) (Hello, error)
	// Servers returns the servers, and a channel that is closed when they or their states change. The caller must not
	// modify the slice.
	Servers() (servers []catalog.Server, changed <-chan struct{})
	// StateOf returns the state of the server with an ID. One that a reload has removed counts as up, and keeps its connections.
	StateOf(server uint16) conn.ServerState
	// Choose returns the servers for a new connection in the order in which to try them. The first ones that answer
	// get its legs, and the very first is the primary.
	Choose(caller Caller) []catalog.Server
	// Legs returns the number of servers for a new connection.
	Legs() int
	// LagLimit returns lag.limit.
	LagLimit() time.Duration
	// ReportMissedUpload reports that a server lacks part of an upload that another server has.
	ReportMissedUpload(server uint16)
	// ReportDrift reports that a server may have other data than the others now. reason must not come from a client. isNew is false if
	// the same channel has been reported before.
	ReportDrift(server uint16, reason string, isNew bool)
	// ReportFailover reports that a connection continues with another primary. from and to are names of servers.
	ReportFailover(from, to string)
	// Log returns the service's log. Secrets and payload must not reach it.
	Log() *slog.Logger
}

// ServerName returns the name of the server with an ID, or "removed" if it is no longer in the configuration.
func ServerName(service Service, id uint16) string {
	servers, _ := service.Servers()
	return (&catalog.Service{Servers: servers}).ServerName(id)
}

// Describe returns the state of a connection that the data plane's table does not show: its legs, primary, bytes, idle time
// and failovers, and whether it differs or is unproven. channels is the number of its SSH channels, each of which can hold
// megabytes. It may be called concurrently.
type Describe func() (state conn.Conn, channels int)

// End is the way in which a connection has ended.
type End struct {
	Reason conn.EndReason
	Detail string // for the log; without secrets or payload
}
