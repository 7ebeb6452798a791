package conn

import (
	"encoding/binary"
	"net/netip"
)

// TupleBetween returns the tuple of packets from one address to another.
func TupleBetween(from, to netip.AddrPort) (t RawTuple) {
	t.Src.Word = WordsOf(from.Addr())
	t.Dst.Word = WordsOf(to.Addr())
	t.Sport = BigEndian(from.Port())
	t.Dport = BigEndian(to.Port())
	return t
}

// AddrPorts is the inverse of TupleBetween.
func (t *RawTuple) AddrPorts() (from, to netip.AddrPort) {
	return netip.AddrPortFrom(AddrOf(t.Src.Word), BigEndian(t.Sport)), netip.AddrPortFrom(AddrOf(t.Dst.Word), BigEndian(t.Dport))
}

// Reverse returns the tuple of the opposite direction.
func (t *RawTuple) Reverse() RawTuple {
	return RawTuple{Src: t.Dst, Dst: t.Src, Sport: t.Dport, Dport: t.Sport}
}

// WordsOf returns an address in the data plane's format.
func WordsOf(a netip.Addr) (w [4]uint32) {
	if !a.IsValid() {
		return w
	}
	b := a.As16()
	for i := range w {
		w[i] = binary.NativeEndian.Uint32(b[4*i:])
	}
	return w
}

// AddrOf is the inverse of WordsOf.
func AddrOf(w [4]uint32) netip.Addr {
	var b [16]byte
	for i, x := range w {
		binary.NativeEndian.PutUint32(b[4*i:], x)
	}
	return netip.AddrFrom16(b).Unmap()
}

// BigEndian converts a number to or from network byte order.
func BigEndian(v uint16) uint16 {
	return binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, v))
}
