package conn

// DeferredSegment is a client's segment that must wait, because the service has `serialize: true` and it is another connection's time slice
// (proxy/dataplane/bpf/tc/order.h).
type DeferredSegment struct {
	ID ID
	Segment
	Origin Origin // with which the segment returns to the data plane
	Header TCPHeader
}

// TCPHeader holds the TCP header fields that are not part of a Segment.
type TCPHeader struct {
	Ack           uint32
	Window        uint16 // before scaling
	Urgent        uint16 // urgent pointer; 0: none
	HasTimestamps bool
	TSval, TSecr  uint32
}

// Next returns the sequence number after the segment's last byte or FIN.
func (s DeferredSegment) Next() uint32 { return s.End() + uint32(Flag(s.FIN)) }

// Early decodes an event of the kind EventEarly from the parts that follow it. The result refers to payload.
func (event *RawEvent) Early(s *RawSegment, payload []byte) DeferredSegment {
	isLastPart := event.Offset+event.Len == s.Len
	e := DeferredSegment{
		ID:     event.ID(),
		Seq:    s.Seq + event.Offset,
		Data:   event.Payload(payload),
		FIN:    isLastPart && s.Flags&tcpFIN != 0,
		Origin: Origin(event.Why),
		Header: TCPHeader{
			Ack: s.Ack, Window: s.Window, Urgent: uint16(max(0, int(event.Urgent)-int(event.Offset))),
			HasTimestamps: Option(s.Options)&OptTs != 0, TSval: s.Tsval, TSecr: s.Tsecr,
		},
	}
	if e.Origin == OriginWire {
		e.Origin = OriginDelayed
	}
	return e
}
