package capture

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"
)

// The flags of TCP (RFC 9293, 3.1).
const (
	flagFIN = 1 << iota
	flagSYN
	flagRST
	_
	flagACK
)

// Sizes of headers without options, in bytes.
const (
	ip4Header = 20
	ip6Header = 40
	tcpHeader = 20
)

// path is the two ends of a leg.
type path struct{ source, server netip.AddrPort }

// segment is a TCP segment of a leg, with the numbers on the wire.
type segment struct {
	path
	isToServer bool
	seq, ack   uint32
	flags      uint8
	data       []byte
}

func (s *segment) has(flag uint8) bool { return s.flags&flag != 0 }

// end returns the number after the segment's payload.
func (s *segment) end() uint32 { return s.seq + uint32(len(s.data)) }

// parse returns the segment in an IP packet. Its data are a part of the packet.
func parse(packet []byte, isToServer bool) (s segment, ok bool) {
	from, to, tcp := parseIP(packet)
	if len(tcp) < tcpHeader {
		return s, false
	}
	header := int(tcp[12]>>4) * 4
	if header < tcpHeader || header > len(tcp) {
		return s, false
	}
	s.source = netip.AddrPortFrom(from, binary.BigEndian.Uint16(tcp))
	s.server = netip.AddrPortFrom(to, binary.BigEndian.Uint16(tcp[2:]))
	s.seq = binary.BigEndian.Uint32(tcp[4:])
	s.ack = binary.BigEndian.Uint32(tcp[8:])
	s.isToServer = isToServer
	s.flags = tcp[13]
	s.data = tcp[header:]
	if !isToServer {
		s.source, s.server = s.server, s.source
	}
	return s, true
}

// parseIP returns the addresses and the payload of a packet. The payload is nil unless it is a whole TCP segment.
func parseIP(packet []byte) (from, to netip.Addr, tcp []byte) {
	var header, length int
	switch {
	case len(packet) >= ip4Header && packet[0]>>4 == 4:
		isFragment := binary.BigEndian.Uint16(packet[6:])&0x3fff != 0
		if packet[9] != unix.IPPROTO_TCP || isFragment {
			return from, to, nil
		}
		from = netip.AddrFrom4([4]byte(packet[12:]))
		to = netip.AddrFrom4([4]byte(packet[16:]))
		header = int(packet[0]&0xf) * 4
		length = int(binary.BigEndian.Uint16(packet[2:]))
	case len(packet) >= ip6Header && packet[0]>>4 == 6 && packet[6] == unix.IPPROTO_TCP:
		from = netip.AddrFrom16([16]byte(packet[8:]))
		to = netip.AddrFrom16([16]byte(packet[24:]))
		header = ip6Header
		length = ip6Header + int(binary.BigEndian.Uint16(packet[4:]))
	}
	if header > length || length > len(packet) {
		return from, to, nil
	}
	return from, to, packet[header:length]
}
