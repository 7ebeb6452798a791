// Package firewall tracks TCP windows, as pf and the conntrack of older Linux kernels do. The lab's cables and the model's
// links use it.
package firewall

// leastWindow is the window that each side is granted, like MAXACKWINDOW of pf and Linux.
const leastWindow = 66_000

// Segment is what a firewall reads of a TCP segment.
type Segment struct {
	End           uint32 // the sequence number after the segment
	Ack           uint32
	Window        uint16
	Scale         uint8 // from the option of a SYN
	SYN, ACK, RST bool
}

// Conn is the state of one connection, with an element for each direction.
type Conn [2]side

type side struct {
	first        uint32 // the sequence number after the SYN
	end          uint32 // after the highest sequence number
	window       uint32 // largest window, in bytes
	scale        uint8
	isConnecting bool // it has sent only SYNs
}

// Admit reports whether a segment may pass, and records it. It refuses a segment whose numbers are more than a window
// away from the highest numbers so far, or that acknowledges unsent data. It leaves the check of a RST to the endpoint.
func (c *Conn) Admit(s Segment, direction int) bool {
	sender, peer := &c[direction], &c[direction^1]
	isNew := *sender == side{} || s.End != sender.first
	if s.SYN && isNew {
		*sender = side{first: s.End, end: s.End, window: leastWindow, scale: s.Scale, isConnecting: !s.ACK}
	}
	if s.SYN || s.RST {
		return true
	}
	sender.isConnecting = false
	ahead, behind := s.End-sender.end, sender.end-s.End
	if min(ahead, behind) > peer.window || peer.end-s.Ack > sender.window {
		return peer.isConnecting // a challenge ACK has the numbers of the former connection (RFC 5961, 4.2)
	}
	if ahead < behind {
		sender.end = s.End
	}
	sender.window = max(sender.window, uint32(s.Window)<<sender.scale)
	return true
}
