package doctor

import (
	"fmt"
	"net"
	"net/netip"
	"time"

	"sttcp/proxy/front/keys"
)

// This file has the checks for services with tls or ssh. Loading the configuration has shown that their keys can be used.

// certificates checks the validity of the certificates in the files.
func certificates(h *host) (out []finding) {
	now := time.Now()
	for _, v := range keys.ReadValidities(h.config()) {
		switch problem := v.Problem(now); {
		case problem == "":
			out = append(out, ok("%s of service %s is valid until %s", v.Key, v.Service, v.NotAfter.UTC().Format(time.DateOnly)))
		case v.IsValid(now):
			out = append(out, finding{level: levelWarn, what: problem})
		default:
			out = append(out, finding{level: levelFail, what: problem})
		}
	}
	return out
}

func (h *host) hasFront() bool {
	for _, s := range h.config().Services() {
		if s.HasFront() {
			return true
		}
	}
	return false
}

// loopback checks whether this host lets connections through on lo, where the worker reaches the plane. A failure is only a
// warning, because a firewall can refuse this connection and still accept the worker's.
func loopback(h *host) []finding {
	if !h.hasFront() {
		return nil
	}
	if err := connectOnLoopback(); err != nil {
		return []finding{warn("ip link set lo up; accept all of 127.0.0.0/8 on lo in the firewall (nftables: iif lo accept, oif lo accept)",
			"this host blocks connections on loopback, which services with tls or ssh need (%v)", err)}
	}
	return []finding{ok("the firewall lets connections on loopback through")}
}

// connectOnLoopback connects two addresses other than 127.0.0.1, as the worker does. The plane uses neither of them.
func connectOnLoopback() error {
	listener, err := net.Listen("tcp", "127.77.0.3:0")
	if err != nil {
		return fmt.Errorf("listen: %w", err)
	}
	defer listener.Close()
	dialer := net.Dialer{Timeout: answerTime, LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 77, 0, 4)}}
	conn, err := dialer.Dial("tcp", listener.Addr().String())
	if err != nil {
		return err
	}
	return conn.Close()
}

// SourceTowards returns the address of this host from which its programs reach a server.
func SourceTowards(server netip.Addr) (netip.Addr, error) {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(server, 9))) // sends nothing
	if err != nil {
		return netip.Addr{}, err
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap(), nil
}
