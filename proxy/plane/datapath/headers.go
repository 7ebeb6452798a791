package datapath

import (
	"encoding/binary"
	"slices"
)

const (
	tcpHeader  = 20
	ip4Header  = 20
	ip6Header  = 40
	ip6Version = 6
)

func etherType(headers []byte) uint16 {
	if headers[0]>>4 == ip6Version {
		return 0x86dd
	}
	return 0x0800
}

// checksum returns the Internet checksum (RFC 1071).
func checksum(b []byte) uint16 {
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

// repaired returns a copy of a packet with correct lengths and checksums. The data plane may have cut its payload.
func repaired(packet []byte) []byte {
	b := slices.Clone(packet)
	ip, addresses := ip4Header, b[12:20]
	if b[0]>>4 == ip6Version {
		ip = ip6Header
		addresses = b[8:40]
		binary.BigEndian.PutUint16(b[4:], uint16(len(b)-ip))
	} else {
		binary.BigEndian.PutUint16(b[2:], uint16(len(b)))
		binary.BigEndian.PutUint16(b[10:], 0)
		binary.BigEndian.PutUint16(b[10:], checksum(b[:ip]))
	}
	tcp := b[ip:]
	binary.BigEndian.PutUint16(tcp[tcpChecksum:], 0)
	binary.BigEndian.PutUint16(tcp[tcpChecksum:], checksum(append(pseudoHeader(addresses, len(tcp)), tcp...)))
	return b
}
