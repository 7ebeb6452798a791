package announce

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"sttcp/takeover/handshake"
)

// Connection is a client's TCP connection to a virtual IP.
type Connection struct{ Client, Service netip.AddrPort }

// provokeResets ends connections whose sockets were on another host. It returns the first error but continues after it.
//
// A client accepts a RST only with the exact sequence number (RFC 5961, 3.2), which this host does not know. But the client answers a
// segment outside its window with an ACK that has this number, and this host's kernel answers that ACK with the exact RST (RFC 9293,
// 3.10.7.4 and 3.10.7.1). If the client has since connected to this host from the same port, nothing happens.
func provokeResets(lost []Connection) (first error) {
	for _, c := range lost {
		if err := c.sendToClient(c.strayACK()); err != nil {
			first = cmp.Or(first, fmt.Errorf("send a segment to %v: %w", c.Client, err))
		}
	}
	return first
}

// strayACK returns a segment for the client with a random sequence number, which is almost certainly outside the window.
func (c Connection) strayACK() []byte {
	const ack = 0x10
	segment := []byte{12: 5 << 4, 13: ack, 19: 0}
	binary.BigEndian.PutUint16(segment[0:], c.Service.Port())
	binary.BigEndian.PutUint16(segment[2:], c.Client.Port())
	binary.BigEndian.PutUint32(segment[4:], rand.Uint32())
	summed := slices.Concat(c.Service.Addr().AsSlice(), c.Client.Addr().AsSlice(), segment)
	binary.BigEndian.PutUint16(segment[16:], finishChecksum(uint32(len(segment))+unix.IPPROTO_TCP, summed))
	return segment
}

// sendToClient sends a segment from the service's address. Each segment gets its own socket, because segments that wait for a
// silent neighbour would fill the buffer of a shared socket.
func (c Connection) sendToClient(segment []byte) error {
	client := c.Client.Addr()
	family := unix.AF_INET6
	to := handshake.Sockaddr(netip.AddrPortFrom(client, 0))
	if client.Is4() {
		family = unix.AF_INET
	}
	fd, err := unix.Socket(family, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	_, packet := ipPacket(c.Service.Addr(), client, segment)
	return unix.Sendto(fd, packet, unix.MSG_DONTWAIT, to)
}
