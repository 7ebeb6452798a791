package worker

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/support/requestlog"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/control"
	"sttcp/proxy/types/conn"
)

// ListenForData implements ftpproxy.SocketFactory.
func (s *service) ListenForData(realClient conn.RealClient, port uint16) (*net.TCPListener, error) {
	if s.isTaken(port) {
		return nil, fmt.Errorf("listen on port %d, which belongs to a service or to the gateway: %w", port, unix.EADDRINUSE)
	}
	var config net.ListenConfig
	config.SetMultipathTCP(false) // additional paths could come from addresses other than the client's
	listener, err := config.Listen(context.Background(), "tcp", netip.AddrPortFrom(realClient.To.Addr(), port).String())
	if err != nil {
		return nil, err
	}
	return listener.(*net.TCPListener), nil
}

// isTaken reports whether a port belongs to a service or to the gateway. The kernel would let the worker bind it: services have
// no sockets on their ports, and the daemon has none while it restarts.
func (s *service) isTaken(port uint16) bool {
	return slices.ContainsFunc(s.settings().GetTakenPorts(), func(r *control.PortRange) bool {
		return r.First <= uint32(port) && uint32(port) <= r.Last
	})
}

// DialClient implements ftpproxy.SocketFactory. It connects from the port below the control port (RFC 959, 3.2) if it can, and
// otherwise from any port. The worker may bind port 20 only if net.ipv4.ip_unprivileged_port_start allows it.
func (s *service) DialClient(ctx context.Context, realClient conn.RealClient, to netip.AddrPort) (*net.TCPConn, error) {
	own := realClient.To.Addr()
	if usual := realClient.To.Port() - 1; !s.isTaken(usual) {
		sharing := net.Dialer{Control: sharePort}
		socket, err := sharing.DialTCP(ctx, "tcp", netip.AddrPortFrom(own, usual), to)
		isUnavailable := errors.Is(err, unix.EACCES) || errors.Is(err, unix.EADDRINUSE) || errors.Is(err, unix.EADDRNOTAVAIL)
		if !isUnavailable {
			return socket, err
		}
	}
	return new(net.Dialer).DialTCP(ctx, "tcp", netip.AddrPortFrom(own, 0), to)
}

// sharePort lets several connections have the same source port.
func sharePort(_, _ string, raw syscall.RawConn) (err error) {
	failed := raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEADDR, 1) })
	return errors.Join(failed, err)
}

// ReportTransfer implements ftpproxy.SocketFactory.
func (s *service) ReportTransfer(data, leg net.Conn) {
	if !s.settings().GetHasStandbys() {
		return
	}
	ends := termination.RealClientOf(data)
	transfer := &control.Transfer{
		Leg: leg.LocalAddr().String(), ClientPort: uint32(ends.From.Port()), GatewayPort: uint32(ends.To.Port()),
	}
	s.outbox.add(&control.Event{Kind: &control.Event_Transfer{Transfer: transfer}})
}

// ReportLackOfPorts implements ftpproxy.SocketFactory.
func (s *service) ReportLackOfPorts(heaviest clientnet.ID) {
	s.outbox.addShortage(clientnet.PassivePorts, heaviest)
}

// ServiceName implements ftpproxy.Service.
func (s *service) ServiceName() string { return s.Name }

// LogsRequests implements ftpproxy.Service.
func (s *service) LogsRequests() bool { return s.settings().GetLogsRequests() }

// LogRequest implements ftpproxy.Service. It leaves half of the outbox for more important events.
func (s *service) LogRequest(line requestlog.Line) {
	request := &control.Request{
		Service: s.Key, Client: line.Client, Server: line.Server, Method: line.Method, Path: clean(line.Path),
		Status: uint32(line.Status), Bytes: line.Bytes, FirstByteNanos: int64(line.FirstByte), LastByteNanos: int64(line.LastByte),
		Outcome: string(line.Outcome), IsUpload: line.IsUpload, WasRetried: line.WasRetried, WasResumed: line.WasResumed,
		Refusal: clean(line.Refusal),
	}
	s.outbox.addWithin(outboxSize/2, &control.Event{Kind: &control.Event_Request{Request: request}})
}
