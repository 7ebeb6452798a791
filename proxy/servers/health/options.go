package health

import (
	"math"
	"net"

	"sttcp/proxy/types/conn"
)

// This file learns the servers' TCP options from the handshakes of their checks.

// Bits of tcpi_options in linux/tcp.h.
const (
	infoTimestamps = 1
	infoSACK       = 2
)

// timestampsSize is the room that timestamps take in each segment. The kernel has subtracted it from the MSS that it reports.
const timestampsSize = 12

// TCPOptions returns the TCP options from a server's last successful handshake, even if the server is down now. The result is
// a lower bound: it lacks the options that this host has disabled, and the route limits the MSS.
func (m *Monitor) TCPOptions(server int) conn.TCPOptions {
	return *m.checker.targets[server].options.Load()
}

// learnOptions records the options of a new connection to the server.
func (t *target) learnOptions(socket *net.TCPConn) {
	info := infoOf(socket)
	if info.Snd_mss == 0 {
		return // the next check tries again
	}
	var options conn.TCPOptions
	mss := info.Snd_mss
	if info.Options&infoTimestamps != 0 {
		options.Flags |= conn.OptTs
		mss += timestampsSize
	}
	if info.Options&infoSACK != 0 {
		options.Flags |= conn.OptSackOk
	}
	options.MSS = uint16(min(mss, math.MaxUint16))
	t.options.Store(&options)
}
