package relay

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"sttcp/proxy/types/conn"
)

const (
	ethernetHeader = 14
	tcpHeader      = 20
	ip4Header      = 20
	ip6Header      = 40
	ip6Version     = 6

	releaseHeader = tcpHeader + 12 // has room for timestamps, which the data plane fills in

	timestampsOption = "\x01\x01\x08\x0a" // two NOPs, kind and length: RFC 7323, appendix A

	// Offsets in the TCP header.
	tcpOffset   = 12
	tcpFlags    = 13
	tcpWindow   = 14
	tcpChecksum = 16

	tcpFIN, tcpPSH, tcpACK, tcpURG = 0x01, 0x08, 0x10, 0x20
)

// Segment is a segment that the daemon passes to the data plane.
type Segment struct {
	conn.Segment
	conn.TCPHeader
}

// SendSegment passes a segment to the data plane. The kernel splits the segment to fit the MSS and computes the checksums.
func (p *VethPair) SendSegment(origin conn.Origin, from, to netip.AddrPort, segment Segment, mss int) error {
	headers := packetHeaders(from, to, segment)
	ip := len(headers) - releaseHeader
	offloads := virtioHeader{
		flags:          unix.VIRTIO_NET_HDR_F_NEEDS_CSUM,
		checksumStart:  uint16(ethernetHeader + ip),
		checksumOffset: tcpChecksum,
	}
	if size := mss - (releaseHeader - tcpHeader); len(segment.Data) > size {
		offloads.gsoType = unix.VIRTIO_NET_HDR_GSO_TCPV4
		offloads.gsoSize = uint16(size)
		offloads.headerLength = uint16(ethernetHeader + len(headers))
		if ip == ip6Header {
			offloads.gsoType = unix.VIRTIO_NET_HDR_GSO_TCPV6
		}
	}
	return p.send(offloads, relayEthernetHeader(origin, headers), headers, segment.Data)
}

// relayEthernetHeader returns the Ethernet header of a packet for the data plane. Its first byte is the packet's origin.
func relayEthernetHeader(origin conn.Origin, packet []byte) []byte {
	b := make([]byte, ethernetHeader)
	b[0] = byte(origin)
	binary.BigEndian.PutUint16(b[12:], etherType(packet))
	return b
}

// packetHeaders returns the IP and TCP headers of a segment. The TCP checksum covers only the pseudo-header.
func packetHeaders(from, to netip.AddrPort, segment Segment) []byte {
	const hops, dontFragment = 64, 0x40
	length := releaseHeader + len(segment.Data)
	addresses := append(from.Addr().AsSlice(), to.Addr().AsSlice()...)
	ip := make([]byte, 0, ip6Header+releaseHeader)
	if from.Addr().Is4() {
		ip = append(ip, 0x45, 0, 0, 0, 0, 0, dontFragment, 0, hops, unix.IPPROTO_TCP, 0, 0)
		ip = append(ip, addresses...)
		binary.BigEndian.PutUint16(ip[2:], uint16(ip4Header+length))
		binary.BigEndian.PutUint16(ip[10:], Checksum(ip))
	} else {
		ip = append(ip, ip6Version<<4, 0, 0, 0, 0, 0, unix.IPPROTO_TCP, hops)
		ip = append(ip, addresses...)
		binary.BigEndian.PutUint16(ip[4:], uint16(length))
	}
	tcp := make([]byte, releaseHeader)
	binary.BigEndian.PutUint16(tcp, from.Port())
	binary.BigEndian.PutUint16(tcp[2:], to.Port())
	binary.BigEndian.PutUint32(tcp[4:], segment.Seq)
	binary.BigEndian.PutUint32(tcp[8:], segment.Ack)
	tcp[tcpOffset] = releaseHeader / 4 << 4
	tcp[tcpFlags] = tcpPSH | tcpACK
	binary.BigEndian.PutUint16(tcp[tcpWindow:], segment.Window)
	if segment.HasTimestamps {
		copy(tcp[tcpHeader:], timestampsOption)
		binary.BigEndian.PutUint32(tcp[tcpHeader+4:], segment.TSval)
		binary.BigEndian.PutUint32(tcp[tcpHeader+8:], segment.TSecr)
	}
	if segment.FIN {
		tcp[tcpFlags] |= tcpFIN
	}
	if segment.Urgent != 0 {
		tcp[tcpFlags] |= tcpURG
		binary.BigEndian.PutUint16(tcp[18:], segment.Urgent)
	}
	binary.BigEndian.PutUint16(tcp[tcpChecksum:], ^Checksum(pseudoHeader(addresses, length)))
	return append(ip, tcp...)
}

// pseudoHeader returns bytes with the sum of a TCP pseudo-header (RFC 9293, 3.1; RFC 8200, 8.1).
func pseudoHeader(addresses []byte, length int) []byte {
	b := binary.BigEndian.AppendUint32(append([]byte(nil), addresses...), uint32(length))
	return binary.BigEndian.AppendUint32(b, unix.IPPROTO_TCP)
}

// SendPacket passes a complete IP packet to the data plane. The 12 bytes of header take the place of the Ethernet addresses.
func (p *VethPair) SendPacket(header, packet []byte) error {
	return p.send(virtioHeader{}, binary.BigEndian.AppendUint16(header, etherType(packet)), packet)
}

// Repair returns a copy of a packet with correct lengths and checksums, and the length of its payload. If the data plane truncated the
// payload, the copy has no FIN.
func Repair(packet []byte, isCut bool) (repaired []byte, payload int) {
	b := slices.Clone(packet)
	ip, addresses := ip4Header, b[12:20]
	if b[0]>>4 == ip6Version {
		ip = ip6Header
		addresses = b[8:40]
		binary.BigEndian.PutUint16(b[4:], uint16(len(b)-ip))
	} else {
		binary.BigEndian.PutUint16(b[2:], uint16(len(b)))
		binary.BigEndian.PutUint16(b[10:], 0)
		binary.BigEndian.PutUint16(b[10:], Checksum(b[:ip]))
	}
	tcp := b[ip:]
	if isCut {
		tcp[tcpFlags] &^= tcpFIN
	}
	binary.BigEndian.PutUint16(tcp[tcpChecksum:], 0)
	binary.BigEndian.PutUint16(tcp[tcpChecksum:], Checksum(append(pseudoHeader(addresses, len(tcp)), tcp...)))
	return b, len(tcp) - int(tcp[tcpOffset]>>4)*4
}

func etherType(headers []byte) uint16 {
	if headers[0]>>4 == ip6Version {
		return 0x86dd
	}
	return 0x0800
}

// Checksum returns the Internet checksum (RFC 1071).
func Checksum(b []byte) uint16 {
	var sum uint32
	for ; len(b) > 1; b = b[2:] {
		sum += uint32(binary.BigEndian.Uint16(b))
	}
	if len(b) > 0 {
		sum += uint32(b[0]) << 8
	}
	for sum>>16 != 0 {
		sum = sum&0xffff + sum>>16
	}
	return ^uint16(sum)
}
