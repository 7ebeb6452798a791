//go:build cgo

package model

import "strings"

import "fmt"

// segment has the layout of struct segment in conn.h.
type segment struct {
	seq, ack     uint32
	length       uint32
	tsval, tsecr uint32
	sack         [8]uint32
	window, mss  uint16
	wscale       uint8
	flags        uint8
	options      uint8
	sacks        uint8
}

// end returns the sequence number after the segment.
func (s *segment) end() uint32 {
	end := s.seq + s.length
	if s.flags&flagSYN != 0 {
		end++
	}
	if s.flags&flagFIN != 0 {
		end++
	}
	return end
}

// packet is a segment in transit.
type packet struct {
	segment
	data     []byte
	urgent   uint16 // the urgent pointer, which the data plane forwards unchanged
	from, to uint8
	forged   bool // sent by an attacker, or a reply to such a packet
}

// describe formats a segment like tcpdump, with relative sequence numbers.
func (s *segment) describe(iss, irs uint32) string {
	var text strings.Builder
	for i, name := range "FSRP.U" {
		if s.flags&(1<<i) != 0 && name != '.' {
			text.WriteString(string(name))
		}
	}
	fmt.Fprintf(&text, " seq %d", int32(s.seq-iss))
	if s.length > 0 {
		fmt.Fprintf(&text, ":%d", int32(s.seq+s.length-iss))
	}
	if s.flags&flagACK != 0 {
		fmt.Fprintf(&text, " ack %d", int32(s.ack-irs))
	}
	fmt.Fprintf(&text, " win %d", s.window)
	for i := range int(s.sacks) {
		fmt.Fprintf(&text, " sack %d:%d", int32(s.sack[2*i]-irs), int32(s.sack[2*i+1]-irs))
	}
	if s.options&optTimestamps != 0 {
		fmt.Fprintf(&text, " ts %d/%d", s.tsval, s.tsecr)
	}
	return text.String()
}
