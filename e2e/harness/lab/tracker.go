package lab

import (
	"sync"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"

	"sttcp/e2e/harness/lab/firewall"
)

// tracker is the firewall of a Path. The relays of both directions share it.
type tracker struct {
	mu    sync.Mutex
	conns map[gopacket.Flow]*firewall.Conn // by their ports, the lower port first
}

func newTracker() *tracker { return &tracker{conns: map[gopacket.Flow]*firewall.Conn{}} }

// admit reports whether an Ethernet frame may pass. Connections that are older than the firewall are not tracked.
func (t *tracker) admit(frame []byte) bool {
	tcp, isTCP := gopacket.NewPacket(frame, layers.LayerTypeEthernet, gopacket.NoCopy).TransportLayer().(*layers.TCP)
	if !isTCP {
		return true
	}
	flow, direction := tcp.TransportFlow(), 0
	if tcp.SrcPort > tcp.DstPort {
		flow, direction = flow.Reverse(), 1
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.conns[flow] == nil {
		if !tcp.SYN || tcp.ACK {
			return true
		}
		t.conns[flow] = new(firewall.Conn)
	}
	return t.conns[flow].Admit(trackedSegment(tcp), direction)
}

func trackedSegment(tcp *layers.TCP) firewall.Segment {
	s := firewall.Segment{End: tcp.Seq + uint32(len(tcp.Payload)), Ack: tcp.Ack, Window: tcp.Window, SYN: tcp.SYN, ACK: tcp.ACK, RST: tcp.RST}
	if tcp.SYN || tcp.FIN {
		s.End++
	}
	for _, option := range tcp.Options {
		if option.OptionType == layers.TCPOptionKindWindowScale && len(option.OptionData) == 1 {
			s.Scale = option.OptionData[0]
		}
	}
	return s
}
