package worker

import (
	"context"
	"net"
	"net/netip"

	"sttcp/proxy/front"
)

// ListenForData implements ftpfront.Sockets.
func (s *service) ListenForData(caller front.Caller, port uint16) (*net.TCPListener, error) {
	return net.ListenTCP("tcp", net.TCPAddrFromAddrPort(netip.AddrPortFrom(caller.To.Addr(), port)))
}

// DialClient implements ftpfront.Sockets.
func (s *service) DialClient(ctx context.Context, caller front.Caller, to netip.AddrPort) (*net.TCPConn, error) {
	return new(net.Dialer).DialTCP(ctx, "tcp", netip.AddrPortFrom(caller.To.Addr(), 0), to)
}
