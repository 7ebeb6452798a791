package ftpproxy

import (
	"context"
	"net"
	"net/netip"

	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/support/requestlog"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/locks"
	"sttcp/proxy/types/conn"
)

// Service is the Handler's view of its service. A stale server has the state conn.ServerOut.
type Service interface {
	termination.Service
	SocketFactory
	IntentLog
	// Locks returns the locks that all services and workers of this gateway share.
	Locks() *locks.Table
	// ServiceName returns the name of the service.
	ServiceName() string
	// LogsRequests returns log.requests.
	LogsRequests() bool
	// LogRequest fills in the service name and passes the line to the daemon's logs. It never blocks.
	LogRequest(requestlog.Line)
}

// SocketFactory opens the connections of a session, apart from the client's control connection.
type SocketFactory interface {
	// DialPort connects to a server on behalf of a client, regardless of how many connections that client already has. port is the
	// server's passive port for a data connection, or 0 for a control connection.
	DialPort(ctx context.Context, realClient conn.RealClient, server, port uint16) (*net.TCPConn, error)
	// ListenForData listens for a client's data connection on a port of the address to which the client connected. It fails if
	// that port is in use.
	ListenForData(realClient conn.RealClient, port uint16) (*net.TCPListener, error)
	// DialClient opens a data connection in active mode.
	DialClient(ctx context.Context, realClient conn.RealClient, to netip.AddrPort) (*net.TCPConn, error)
	// ReportTransfer tells the standbys about a client's data connection, which they reset if this gateway dies. They remember
	// it as long as leg is open, which is one of the session's control connections from DialPort.
	ReportTransfer(data, leg net.Conn)
	// ReportLackOfPorts reports to the status that a session found no free passive port. heaviest may be the zero value.
	ReportLackOfPorts(heaviest clientnet.ID)
}

// IntentLog records which servers have the clients' writes.
type IntentLog interface {
	// BeginWrite waits until a write may begin, that is, until any freeze has ended. The write is in flight until end is called.
	// It fails if ctx ends, or if a reload has removed the service.
	BeginWrite(ctx context.Context) (end func(), err error)
	// KeepOnly reports a write that only some servers executed. It returns nil once all other servers are recorded on disk as
	// stale. It fails if the given servers are stale themselves, or if ctx ends, which does not withdraw the report.
	KeepOnly(ctx context.Context, servers []uint16) error
}
