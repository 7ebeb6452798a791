package announce

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// SendsBack tests whether a router forwards packets with a given source address. It hands the router a packet from source to
// own, an address of this host, and reports whether the packet comes back before ctx ends. The test bypasses the host's
// firewall and needs CAP_NET_RAW and an Ethernet interface.
func SendsBack(ctx context.Context, router netlink.Neigh, source, own netip.Addr) bool {
	link, err := net.InterfaceByIndex(router.LinkIndex)
	if err != nil || len(router.HardwareAddr) != len(mac{}) {
		return false
	}
	mark := []byte(rand.Text())
	protocol, packet := ignoredPacket(source, own, mark)
	w, err := openWire(protocol)
	if err != nil {
		return false
	}
	defer w.close()
	header := binary.BigEndian.AppendUint16(slices.Concat(router.HardwareAddr, link.HardwareAddr), protocol)
	if err := w.send(device{index: link.Index}, slices.Concat(header, packet)); err != nil {
		return false
	}
	frame := make([]byte, len(header)+len(packet)) // too short for the mark in an ICMP error that quotes the packet
	for {
		n, _, err := w.out.Recvfrom(ctx, frame, 0)
		if err != nil {
			return false
		}
		if bytes.HasSuffix(frame[:n], mark) {
			return true
		}
	}
}

// ignoredPacket returns an IP packet and its Ethernet protocol. It has a SYN without a valid checksum, which the receiver ignores.
func ignoredPacket(from, to netip.Addr, data []byte) (protocol uint16, packet []byte) {
	const syn = 2
	segment := append([]byte{0xff, 0xff, 0, discardPort, 12: 5 << 4, 13: syn, 19: 0}, data...)
	return ipPacket(from, to, segment)
}

// ipPacket returns an IP packet with a short TCP segment, and its Ethernet protocol.
func ipPacket(from, to netip.Addr, segment []byte) (protocol uint16, packet []byte) {
	const hops = 64
	addresses := slices.Concat(from.AsSlice(), to.AsSlice())
	if to.Is6() {
		return unix.ETH_P_IPV6, slices.Concat([]byte{0x60, 5: byte(len(segment)), unix.IPPROTO_TCP, hops}, addresses, segment)
	}
	header := append([]byte{0x45, 3: byte(20 + len(segment)), 8: hops, unix.IPPROTO_TCP, 11: 0}, addresses...)
	binary.BigEndian.PutUint16(header[10:], finishChecksum(0, header))
	return unix.ETH_P_IP, append(header, segment...)
}
