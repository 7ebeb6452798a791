package health

import (
	"context"
	"math"
	"net"
	"net/netip"
	"time"

	"sttcp/proxy/types/conn"
)

// This file learns the servers' TCP options from the handshakes of their checks.

// Bits of tcpi_options in linux/tcp.h.
const (
	infoTimestamps = 1
	infoSACK       = 2
)

// timestampsSize is the space that timestamps occupy in each segment. The kernel subtracts it from the MSS that it reports.
const timestampsSize = 12

// TCPOptions returns the TCP options from a server's last successful handshake, even if the server is down now. The result is a
// lower bound: it omits the options that this host has disabled, and the route limits the MSS.
func (m *Monitor) TCPOptions(server int) conn.TCPOptions {
	return *m.checker.targets[server].options.Load()
}

// Limits for the handshakes that verify a small MSS. They are low, because a check's result waits for such a handshake, and a
// server's firewall may drop them all.
const (
	secondHandshakeTimeout = 250 * time.Millisecond
	maxSecondHandshakes    = 3
)

// shownOptions holds what a check's TCP handshake revealed about the server. The zero value means that nothing was learned.
type shownOptions struct {
	options     conn.TCPOptions
	hasSmallMSS bool // the server announced a smaller MSS than this host did
}

func (h *shownOptions) read(socket *net.TCPConn) {
	info := infoOf(socket)
	if info.Snd_mss == 0 {
		return // the next check tries again
	}
	mss := info.Snd_mss
	if info.Options&infoTimestamps != 0 {
		h.options.Flags |= conn.OptTs
		mss += timestampsSize
	}
	if info.Options&infoSACK != 0 {
		h.options.Flags |= conn.OptSackOk
	}
	h.options.MSS = uint16(min(mss, math.MaxUint16))
	h.hasSmallMSS = info.Snd_mss < info.Advmss
}

// mssCheck finds the MSS of a server's link.
//
// A check comes from the address that all clients share. After one client's "packet too big", a server remembers a narrow path
// to that address, and announces a smaller MSS (RFC 1191), although it can still receive large segments. A small MSS is
// therefore verified by a second handshake from the host's own address. If the server does not reply to that address, the small
// MSS is used.
type mssCheck struct {
	addr      netip.AddrPort
	announced uint16 // in the last handshake of a check
	verified  uint16 // in the second handshake; 0: none has succeeded
	attempts  int
}

// linkMSS returns the MSS of the server's link, given the handshake of a regular check.
func (m *mssCheck) linkMSS(ctx context.Context, addr netip.AddrPort, first shownOptions) uint16 {
	if m.addr != addr || m.announced != first.options.MSS {
		*m = mssCheck{addr: addr, announced: first.options.MSS}
	}
	if first.hasSmallMSS && m.verified == 0 && m.attempts < maxSecondHandshakes {
		var second shownOptions
		_, _ = check(ctx, Config{Timeout: secondHandshakeTimeout, onConnect: second.read}, addr)
		m.verified = second.options.MSS
		m.attempts++
	}
	return max(m.announced, m.verified)
}
