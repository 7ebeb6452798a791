package world

import (
	"net/netip"

	"github.com/gopacket/gopacket/layers"

	"sttcp/e2e/harness/lab/labtest"
)

// Segment is a captured TCP segment.
type Segment struct {
	*layers.TCP
	Src, Dst    netip.AddrPort
	Length      int  // of the payload, of which a capture has only the beginning
	BadChecksum bool // false if the packet was truncated
}

// Segments returns the TCP segments of a capture.
func (w *World) Segments(wire *labtest.Captured) (list []Segment) {
	w.Helper()
	packets := wire.Packets()
	for _, p := range packets {
		tcp, ok := p.TransportLayer().(*layers.TCP)
		if !ok {
			continue
		}
		flow := p.NetworkLayer().NetworkFlow()
		src, _ := netip.AddrFromSlice(flow.Src().Raw())
		dst, _ := netip.AddrFromSlice(flow.Dst().Raw())
		s := Segment{TCP: tcp, Src: netip.AddrPortFrom(src, uint16(tcp.SrcPort)), Dst: netip.AddrPortFrom(dst, uint16(tcp.DstPort))}
		info := p.Metadata().CaptureInfo
		s.Length = len(tcp.Payload) + info.Length - info.CaptureLength
		if info.CaptureLength == info.Length {
			err := tcp.SetNetworkLayerForChecksum(p.NetworkLayer())
			failed, result := tcp.VerifyChecksum()
			s.BadChecksum = err != nil || failed != nil || !result.Valid
		}
		list = append(list, s)
	}
	return list
}
