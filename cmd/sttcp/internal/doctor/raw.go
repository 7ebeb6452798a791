package doctor

import (
	"fmt"
	"net"
	"net/netip"
	"syscall"

	"golang.org/x/sys/unix"
)

// sendSYN sends an ignoredSYN. Unlike connect(2), it returns EPERM if this host's firewall drops the packet.
func sendSYN(at netip.AddrPort) error {
	_, err := sendRaw(unix.IPPROTO_TCP, netip.Addr{}, at.Addr(), ignoredSYN(0xffff, at.Port()))
	return err
}

// ignoredSYN returns a SYN with a wrong checksum, which the receiver ignores.
func ignoredSYN(from, to uint16) []byte {
	return []byte{byte(from >> 8), byte(from), byte(to >> 8), byte(to), 12: 5 << 4, 13: 2, 19: 0}
}

// sendRaw sends an IP packet and returns its source address. This host need not have the address from; if that is
// invalid, the kernel chooses one. The error wraps EPERM only if this host's firewall drops the packet.
func sendRaw(protocol int, from, to netip.Addr, payload []byte) (source netip.Addr, err error) {
	network, level, transparent := "ip6", unix.SOL_IPV6, unix.IPV6_TRANSPARENT
	if to.Is4() {
		network = "ip4"
		level = unix.SOL_IP
		transparent = unix.IP_TRANSPARENT
	}
	dialer := net.Dialer{LocalAddr: &net.IPAddr{IP: from.AsSlice()}, Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), level, transparent, 1) }) // otherwise bind(2) fails
	}}
	c, err := dialer.Dial(fmt.Sprint(network, ":", protocol), to.String())
	if err != nil {
		return source, fmt.Errorf("open a raw socket: %v", err) // without CAP_NET_RAW this is EPERM too, so it is not wrapped
	}
	defer c.Close()
	source, _ = netip.AddrFromSlice(c.LocalAddr().(*net.IPAddr).IP)
	_, err = c.Write(payload)
	return source.Unmap(), err
}
