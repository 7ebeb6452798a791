// Package front contains what the worker and its protocols know of each other.
//
// Two servers never produce the same ciphertext. So a service with `tls` or `ssh` has a front: the worker, a process
// without privileges, ends the encryption, and the servers' answers are compared in the clear. The packages in this
// folder are:
//
//	supervisor  starts and watches the workers; it runs in the gateway's process
//	control     the messages between the supervisor and a worker
//	keys        reads and checks certificates and keys
//	worker      accepts clients, bounds them, and passes each one to a Handler
//	ticket      the worker's way into the plane
//	loads       the plane's counts of legs, for the choice of servers
//	tlsfront    the Handler for TLS
//	sshfront    the Handler for SSH
package front

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"sttcp/proxy/conn"
)

// Handler serves the clients of one service.
type Handler interface {
	// Serve returns when the client's connection has ended and nothing is left to do for it. When ctx ends, it must
	// reset all its sockets and return at once.
	Serve(ctx context.Context, client Client) End
}

// Client is a connection that the worker has accepted.
type Client interface {
	// Conn returns the socket. Its local address is the one to which the client has connected. The worker closes it
	// after Serve, and during the handshake if time or room runs out.
	Conn() *net.TCPConn
	// BeginLogin reports that the key exchange of SSH is complete. The client now has the longer time for a login.
	BeginLogin()
	// Admit reports that the handshake and the login are complete, so their bounds no longer apply. describe returns
	// the connection's state, and may be called concurrently. It is nil if the plane's table shows the connection.
	Admit(describe func() State)
}

// Caller contains the addresses of a client's connection to the gateway.
type Caller struct{ From, To netip.AddrPort }

// CallerOf returns the addresses of an accepted TCP connection.
func CallerOf(conn net.Conn) Caller { return CallerAt(conn.RemoteAddr(), conn.LocalAddr()) }

// CallerAt returns the caller with two TCP addresses.
func CallerAt(from, to net.Addr) Caller {
	unmap := func(a net.Addr) netip.AddrPort {
		at := a.(*net.TCPAddr).AddrPort()
		return netip.AddrPortFrom(at.Addr().Unmap(), at.Port())
	}
	return Caller{From: unmap(from), To: unmap(to)}
}

// Origin is what limits regard as one client: an IPv4 address, or an IPv6 /64, because one host can use all of its addresses.
type Origin struct{ netip.Prefix }

// OriginOf returns the origin of a client's address.
func OriginOf(address netip.Addr) Origin {
	prefix, _ := address.Prefix(min(address.BitLen(), 64)) // the length suits the address
	return Origin{prefix}
}

// Reset closes a connection by a RST.
func Reset(conn *net.TCPConn) {
	_ = conn.SetLinger(0) // both fail only if it is closed already
	_ = conn.Close()
}

// Service is what a Handler knows about its service. All methods may be called concurrently.
type Service interface {
	// Dial opens a connection for a caller to the plane, which chooses the servers and compares their answers.
	Dial(ctx context.Context, caller Caller) (*net.TCPConn, error)
	// DialServer opens a connection for a caller to the server with an ID. The plane gives it the service's source
	// address and PROXY header.
	DialServer(ctx context.Context, caller Caller, server uint16) (*net.TCPConn, error)
	// Servers returns the servers, and a channel that is closed when they change. The caller must not modify the slice.
	Servers() (servers []Server, changed <-chan struct{})
	// Choose returns the servers for a new connection in the order in which to try them. The first ones that answer
	// get its legs, and the very first is the primary.
	Choose(caller Caller) []Server
	// Legs returns the number of servers for a new connection.
	Legs() int
	// LagLimit returns lag.limit.
	LagLimit() time.Duration
	// ReportMissedUpload reports that a server lacks part of an upload that another server has.
	ReportMissedUpload(server uint16)
	// ReportFailover reports that a connection continues with another primary. from and to are names of servers.
	ReportFailover(from, to string)
	// Log returns the service's log. Secrets and payload must not reach it.
	Log() *slog.Logger
}

// Server is a server of a service.
type Server struct {
	ID      uint16 // number in the plane's tables
	Name    string
	Address netip.AddrPort
	State   conn.ServerState
}

// State is the state of a connection that the plane's table does not show.
type State struct {
	Legs       []Leg
	Primary    int           // index in Legs
	Differs    bool          // the backup could not continue what the client has got
	Lag        time.Duration // for how long the backup has been behind
	Idle       time.Duration // time since the last payload
	FromClient uint64        // bytes of payload
	ToClient   uint64
	Failovers  int
	Channels   int // of SSH; each one can hold megabytes
}

// Leg is the state of a connection at one server.
type Leg struct {
	Server uint16
	Up     bool
}

// End is the way in which a connection has ended.
type End struct {
	Reason Reason
	Detail string // for the log; without secrets or payload
}

// Reason is why a connection has ended.
type Reason uint8

// The reasons for an end.
const (
	EndClosed          Reason = iota // the client or its server has closed it
	EndHandshakeFailed               // the client has not completed the handshake
	EndLoginRefused                  // the client has not logged in
	EndNoServer                      // no server has accepted it
	EndServerLost                    // its server was lost, and no other one could continue
	EndAnswersDiffer                 // its primary was lost, and the backup's output differs
	EndClientReset                   // the client has vanished or broken the protocol
	EndAborted                       // the context of Serve has ended
)
