package termination

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"time"

	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// Handler serves the clients of one service.
type Handler interface {
	// Serve returns when the client's connection has ended and nothing is left to do for it. When ctx ends, it must
	// reset all its sockets and return at once, with conn.EndKilled.
	Serve(ctx context.Context, client Client) CloseReason
}

// Client is a connection that the worker has accepted, as seen by a Handler.
type Client interface {
	// Conn returns the socket, from which the worker has already read any PROXY header. The worker closes the socket after
	// Serve, or earlier if the handshake times out or the worker has too many clients.
	Conn() *net.TCPConn
	// RealClient returns the real client. Behind a balancer, that is not the socket's peer.
	RealClient() conn.RealClient
	// TakeProcessor waits for a permit to spend CPU time on the handshake, so that a flood of handshakes cannot starve the open
	// connections. The Handler calls it when input has arrived, and calls ReleaseProcessor before it waits for the client again. Both
	// methods are idempotent and do nothing outside a handshake. An error means that the worker has aborted the client.
	TakeProcessor() error
	ReleaseProcessor()
	// EndHandshake reports that the key exchange is complete. The login timeout now replaces the handshake timeout, and
	// covers the SSH login or the wait for a server.
	EndHandshake()
	// BeginLateHandshake reports that a key exchange begins after EndHandshake or Admit, as after STARTTLS. Until the Handler
	// calls end, the limits and the timeout of a handshake apply again. A login timeout keeps running during that time. A client
	// has only one handshake at a time.
	BeginLateHandshake() (end func())
	// Admit reports that the handshake and the login are complete, so their timeouts and limits no longer apply. The worker calls
	// describe to list the connection. Pass nil if the data plane's connection table already lists it.
	Admit(describe DescribeFunc)
	// OnDrain registers a callback for a planned handover or stop. After the call, the Handler must close the connection
	// gracefully as soon as no request is in flight. If the protocol does not reveal that moment, the Handler waits for a
	// silence of length quiet. The callback may run at once or repeatedly, and must not block.
	OnDrain(dismiss func(quiet time.Duration))
	// ShowExchange registers a callback that returns the connection's latest Exchange. The callback must not block. quiet has
	// the same meaning as for OnDrain.
	ShowExchange(latest func(quiet time.Duration) Exchange)
}

// Exchange is the traffic between two idle moments of a connection, such as a request and its response.
type Exchange struct {
	Number uint64 // increases when an HTTP/1 client begins its next exchange
	IsOver bool   // nothing is in flight, so the connection could be closed at once
}

// ClientHello contains the SNI name and the ALPN protocol of a TLS client, if the gateway accepted them. Any field may be empty.
type ClientHello struct {
	ServerName string // RFC 6066, 3
	Protocol   string // RFC 7301
	// Arrival is the gateway's address at which the connection arrived (Caller.To). It is set only if a balancer announced a different
	// destination, because the data plane then tells a re-encryptor only the announced destination.
	Arrival netip.AddrPort
	// AcceptedAttempt is the number, counted from 1, of the client's STARTTLS command that led to TLS. It is 0 if none did.
	AcceptedAttempt uint64
}

// RealClientOf returns the addresses of an accepted TCP connection.
func RealClientOf(c net.Conn) conn.RealClient {
	unmap := func(a net.Addr) netip.AddrPort {
		at := a.(*net.TCPAddr).AddrPort()
		return netip.AddrPortFrom(at.Addr().Unmap(), at.Port())
	}
	return conn.RealClient{From: unmap(c.RemoteAddr()), To: unmap(c.LocalAddr())}
}

// Reset closes a connection with a RST.
func Reset(conn *net.TCPConn) {
	_ = conn.SetLinger(0) // both fail only if it is already closed
	_ = conn.Close()
}

// Service is a Handler's view of its service. All methods may be called concurrently.
type Service interface {
	// Dial connects through the data plane on behalf of a client. The data plane chooses the servers and compares their responses.
	Dial(ctx context.Context, realClient conn.RealClient) (*net.TCPConn, error)
	// DialServer connects to one given server on behalf of a client. The data plane applies the service's source address and
	// PROXY header.
	DialServer(ctx context.Context, realClient conn.RealClient, server uint16) (*net.TCPConn, error)
	// AskForHello fetches the ClientHello of a client whose connection is in another worker, as happens after a reload.
	AskForHello(ctx context.Context, realClient conn.RealClient) (ClientHello, error)
	// Servers returns the servers, and a channel that is closed when they or their states change. The caller must not
	// modify the slice.
	Servers() (servers []catalog.Server, changed <-chan struct{})
	// StateOf returns the state of a server. A server that a reload has removed is reported as up, so that it keeps its connections.
	StateOf(server uint16) conn.ServerState
	// Choose returns the servers for a new connection, in the order in which to try them. The connection uses the first
	// Legs() servers that answer, and the first of those is its primary.
	Choose(realClient conn.RealClient) []catalog.Server
	// Legs returns the number of servers for a new connection.
	Legs() int
	// LagLimit returns lag.limit.
	LagLimit() time.Duration
	// ReportMissedUpload reports that a server missed part of an upload that another server has.
	ReportMissedUpload(server uint16)
	// ReportDrift reports that an SSH channel may have left a server with different data than the other servers. reason must
	// not contain text from a client. isNew is false if the same channel has been reported before.
	ReportDrift(server uint16, reason string, isNew bool)
	// ReportFailover reports that a connection continues with another primary. from and to are names of servers.
	ReportFailover(from, to string)
	// Log returns the service's log. Secrets and payload must not reach it.
	Log() *slog.Logger
}

// ServerName returns the name of the server with the given ID, or "removed" if it is no longer in the configuration.
func ServerName(service Service, id uint16) string {
	servers, _ := service.Servers()
	return (&catalog.Service{Servers: servers}).ServerName(id)
}

// IsAvoided reports whether new connections avoid a server, because it fails its health checks while another server can take them.
// If all servers fail their checks, the checks may be wrong, and no server is avoided.
func IsAvoided(service Service, id uint16) bool {
	servers, _ := service.Servers()
	takesClients := func(s catalog.Server) bool { return s.Weight > 0 && service.StateOf(s.ID) == conn.ServerUp }
	return service.StateOf(id).IsFailing() && slices.ContainsFunc(servers, takesClients)
}

// DescribeFunc returns the state of a connection that only the worker knows, such as an SSH connection: its servers, byte counts,
// idle time and failovers, and whether the backup's output differs or lags. channels is the number of its SSH channels, from
// which the worker estimates its memory. The function may be called concurrently.
type DescribeFunc func() (state conn.Conn, channels int)

// CloseReason describes how a connection ended.
type CloseReason struct {
	Reason conn.EndReason
	Detail string // for the log; without secrets or payload
}

// ErrNoRoom means that the gateway has no slot or source port for a connection to a server. A Handler must not continue without
// that server, because any client that fills the table could then make the server stale.
var ErrNoRoom = errors.New("the gateway has no room for another connection")
