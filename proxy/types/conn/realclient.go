package conn

import (
	"cmp"
	"net/netip"
)

// RealClient contains the addresses of a client's connection to the gateway.
type RealClient struct {
	From, To  netip.AddrPort
	Announced netip.AddrPort // the destination in the PROXY header of a balancer in front, or zero
	IsCheck   bool           // the client is that balancer itself, as in its health checks
}

// Destination returns what the client has connected to. The servers' PROXY header and the log name it.
func (c RealClient) Destination() netip.AddrPort { return cmp.Or(c.Announced, c.To) }
