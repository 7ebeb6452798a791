package conn

import (
	"net/netip"
	"slices"
)

// Packet is a packet of an FTP control connection that the daemon may have to rewrite. The data plane does not
// forward it. Unless the daemon forwards it, the sender retransmits it.
type Packet struct {
	ID
	Service    uint16
	From       int    // leg whose server has sent the packet, or Client
	RequestEnd uint32 // sequence number after the client's data that the sender knew, including this packet
	Seq        uint32 // sequence number of the payload's first byte, as the sender counts
	Payload    []byte // valid until the handler of the event returns

	Client, Destination netip.AddrPort
	Servers             [2]uint16 // ID of each leg's server
	Legs                [2]bool   // whether each leg exists
	Ended               [2]bool   // whether each server has closed or reset the connection
	Replied             [2]bool   // whether each server has sent data since the client's last data
	IsWrite             bool      // the client waits for the final reply to a command that changes files; never set in a stateful service
	Early               bool      // the data plane has not forwarded an earlier packet of this server yet
	Length              int       // number of bytes that the rewritten reply must have; 0: any number
	Primary             int       // leg of the primary
	Joins               uint8     // changes when a new leg has joined

	Headers []byte // IP and TCP Headers of the packet
}

// Clone returns a copy of the packet that remains valid after the handler of the event has returned.
func (p Packet) Clone() Packet {
	p.Headers = slices.Clone(p.Headers)
	p.Payload = slices.Clone(p.Payload)
	return p
}

// Join returns a packet with the payload of both, if next follows p directly.
func (p Packet) Join(next Packet) (Packet, bool) {
	if p.From != next.From || p.Seq+uint32(len(p.Payload)) != next.Seq {
		return p, false
	}
	next.Seq = p.Seq
	next.Early = p.Early
	next.Payload = slices.Concat(p.Payload, next.Payload)
	return next, true
}

// DataConnection identifies an FTP data connection that a client may open.
type DataConnection struct {
	Client, Destination netip.Addr
	Port                uint16 // one of the service's data ports
}

// Address returns the address to which the client connects.
func (c DataConnection) Address() netip.AddrPort { return netip.AddrPortFrom(c.Destination, c.Port) }

// DataPorts contains the ports at which the servers of a control connection expect its next data connection.
type DataPorts struct {
	Control ID        // ID of the control connection
	Ports   [2]uint16 // port of each leg's server; 0: the data connection does not get this leg
	Primary int       // leg of the primary
}
