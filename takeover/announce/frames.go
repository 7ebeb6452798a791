package announce

import (
	"encoding/binary"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"
)

// mac is an Ethernet address.
type mac [6]byte

var broadcast = mac{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}

// multicast returns the Ethernet address of an IPv6 multicast group (RFC 2464, 7).
func multicast(group netip.Addr) mac {
	g := group.As16()
	return mac{0x33, 0x33, g[12], g[13], g[14], g[15]}
}

func (m mac) String() string { return net.HardwareAddr(m[:]).String() }

// ARP operations (RFC 826).
const (
	arpRequest = 1
	arpReply   = 2
)

// arp returns an ARP packet with its Ethernet header.
func arp(to mac, op uint16, sender mac, senderIP netip.Addr, target mac, targetIP netip.Addr) []byte {
	b := make([]byte, 0, 42)
	b = append(append(b, to[:]...), sender[:]...)
	b = binary.BigEndian.AppendUint16(b, unix.ETH_P_ARP)
	b = append(b, 0, 1, 0x08, 0x00, 6, 4) // types Ethernet and IPv4, and the lengths of their addresses
	b = binary.BigEndian.AppendUint16(b, op)
	b = append(append(b, sender[:]...), senderIP.AsSlice()...)
	return append(append(b, target[:]...), targetIP.AsSlice()...)
}

// Constants of neighbour discovery (RFC 4861, 4.3, 4.4 and 4.6.1).
const (
	solicitation     = 135
	advertisement    = 136
	sourceLinkLayer  = 1
	flagOverride     = 0x20
	targetLinkLayer  = 2
	lengthOfMessage  = 24 // bytes, without options
	lengthOfLinkAddr = 8  // bytes of the option with a link-layer address
)

var allNodes = netip.MustParseAddr("ff02::1")

// ndp returns a neighbour discovery message with its Ethernet and IPv6 headers, and own as link-layer
// address.
func ndp(toMAC, own mac, src, dst netip.Addr, kind, flags byte, target netip.Addr, option byte) []byte {
	const length = lengthOfMessage + lengthOfLinkAddr
	b := make([]byte, 0, 14+40+length)
	b = append(append(b, toMAC[:]...), own[:]...)
	b = binary.BigEndian.AppendUint16(b, unix.ETH_P_IPV6)
	b = append(b, 0x60, 0, 0, 0, 0, length, unix.IPPROTO_ICMPV6, 255)
	b = append(append(b, src.AsSlice()...), dst.AsSlice()...)
	b = append(b, kind, 0, 0, 0, flags, 0, 0, 0)
	b = append(append(b, target.AsSlice()...), option, 1)
	b = append(b, own[:]...)
	binary.BigEndian.PutUint16(b[14+40+2:], checksum(b[14:]))
	return b
}

// checksum returns the checksum of an ICMPv6 message in an IPv6 packet (RFC 4443, 2.3). It includes a
// pseudo-header: addresses, length and protocol.
func checksum(packet []byte) uint16 {
	return finishChecksum(uint32(len(packet)-40)+unix.IPPROTO_ICMPV6, packet[8:]) // starting at the source address
}

// finishChecksum adds data of an even length to a sum and returns the Internet checksum (RFC 1071).
func finishChecksum(sum uint32, data []byte) uint16 {
	for i := 0; i < len(data); i += 2 {
		sum += uint32(binary.BigEndian.Uint16(data[i:]))
	}
	for sum>>16 != 0 {
		sum = sum&0xffff + sum>>16
	}
	return ^uint16(sum)
}

// claims returns the frames that announce that ip belongs to the Ethernet address own.
//
// For IPv4 these are an ARP request and a reply, because some devices accept only one of them (RFC 5227, 3).
// The target hardware address of the reply is own, because Linux otherwise does not accept it as gratuitous.
//
// For IPv6 it is an unsolicited neighbour advertisement with the override flag (RFC 4861, 7.2.6).
func claims(ip netip.Addr, own mac) [][]byte {
	if ip.Is4() {
		return [][]byte{
			arp(broadcast, arpRequest, own, ip, mac{}, ip),
			arp(broadcast, arpReply, own, ip, own, ip),
		}
	}
	return [][]byte{ndp(multicast(allNodes), own, ip, allNodes, advertisement, flagOverride, ip, targetLinkLayer)}
}

// question returns a frame that asks which host has ip, without changing any host's neighbour entry for a real address. For
// IPv4 it is an ARP probe (RFC 5227, 2.1.1). For IPv6 it has a made-up link-local source, because the reply to an unspecified
// source is multicast, and would draw all nodes' traffic to the answering host.
func question(ip netip.Addr, own mac) []byte {
	if ip.Is4() {
		return request(ip, netip.IPv4Unspecified(), own)
	}
	linkLocal := netip.AddrFrom16([16]byte{0xfe, 0x80, 10: own[0], own[1], own[2], own[3], own[4], own[5]})
	return request(ip, linkLocal, own)
}

// request returns an ordinary ARP request or neighbour solicitation for ip. The host that has ip records that the address from
// belongs to own (RFC 826; RFC 4861, 7.2.3).
func request(ip, from netip.Addr, own mac) []byte {
	if ip.Is4() {
		return arp(broadcast, arpRequest, own, from, mac{}, ip)
	}
	b := ip.As16()
	group := netip.AddrFrom16([16]byte{0xff, 2, 11: 1, 0xff, b[13], b[14], b[15]})
	return ndp(multicast(group), own, from, group, solicitation, 0, ip, sourceLinkLayer)
}

// answered returns the address in an ARP reply or a neighbour advertisement. For other frames it is invalid.
func answered(frame []byte) (ip netip.Addr) {
	const ( // offsets in the frame, and the shortest frames
		etherType                                  = 12
		arpOperation, arpSender, arpLength         = 21, 28, 42
		nextHeader, icmpType, ndpTarget, ndpLength = 20, 54, 62, 78
	)
	isARP := len(frame) >= arpLength && binary.BigEndian.Uint16(frame[etherType:]) == unix.ETH_P_ARP
	isIPv6 := len(frame) >= ndpLength && binary.BigEndian.Uint16(frame[etherType:]) == unix.ETH_P_IPV6
	switch {
	case isARP && frame[arpOperation] == arpReply:
		return netip.AddrFrom4([4]byte(frame[arpSender:]))
	case isIPv6 && frame[nextHeader] == unix.IPPROTO_ICMPV6 && frame[icmpType] == advertisement:
		return netip.AddrFrom16([16]byte(frame[ndpTarget:]))
	}
	return ip
}
