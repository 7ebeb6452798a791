package datapath

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"time"
	"unsafe"

	"github.com/cilium/ebpf/ringbuf"
)

const (
	noticeCopy = iota + 1
	noticeCheck
	noticeLost
	noticePacket
	noticeEnd
)

// pollEvery is the interval at which the process reads events. The plane wakes it only for packets of FTP.
const pollEvery = 20 * time.Millisecond

// Events passes the plane's events to h until ctx ends. Only one call may run at a time.
func (d *Datapath) Events(ctx context.Context, h Handler) error {
	r, err := ringbuf.NewReader(d.objs.Events)
	if err != nil {
		return fmt.Errorf("read events: %w", err)
	}
	defer r.Close()
	var rec ringbuf.Record
	for last := false; ; {
		r.SetDeadline(time.Now().Add(pollEvery))
		switch err := r.ReadInto(&rec); {
		case err == nil:
			d.handle(rec.RawSample, h)
		case !errors.Is(err, os.ErrDeadlineExceeded):
			return fmt.Errorf("read events: %w", err)
		case last:
			return nil
		default:
			last = ctx.Err() != nil // after the end of ctx, read the remaining events
		}
	}
}

func (d *Datapath) handle(b []byte, h Handler) {
	var n planeNotice
	size := int(unsafe.Sizeof(n))
	if len(b) < size {
		return
	}
	n = *(*planeNotice)(unsafe.Pointer(unsafe.SliceData(b)))
	id := ID{n.Slot, n.Generation}
	switch n.Kind {
	case noticeCopy:
		h.Payload(Copy{
			ID: id, Service: n.Service, Leg: int(n.Leg), First: n.First, Seq: n.Seq,
			Data: b[size:min(len(b), size+int(n.Len))], Missing: int(n.Missing),
		})
	case noticePacket:
		h, ok := h.(PacketHandler)
		if p, whole := d.packetOf(&n, b); ok && whole {
			h.Packet(p)
		}
	case noticeEnd:
		if len(b) >= size+int(unsafe.Sizeof(planeEntry{})) {
			e := *(*planeEntry)(unsafe.Pointer(unsafe.SliceData(b[size:])))
			h.Ended(Ended{connection(n.Slot, &e, e.SeenAt), End(n.Why), timeOf(e.SeenAt)})
		}
	case noticeCheck, noticeLost:
		if e := d.entries[n.Slot].read(); e.Generation == n.Generation {
			handleLeg(&n, &e, h)
		}
	}
}

func handleLeg(n *planeNotice, e *planeEntry, h Handler) {
	id, leg := ID{n.Slot, n.Generation}, int(n.Leg)
	if n.Kind == noticeCheck {
		if other := &e.Conn.Leg[1-leg]; e.Conn.FinSent != 0 || other.Ended != 0 || other.Up == 0 {
			return // the other server has also closed the connection in the meantime
		}
		_, server := addrPorts(&e.End[leg].To)
		to, _ := addrPorts(&e.End[FromClient].To)
		h.CheckPort(PortCheck{ID: id, Service: n.Service, Leg: leg, Server: e.Server[leg], Addr: server, Port: to.Port()})
		return
	}
	h.Lost(Lost{ID: id, Service: n.Service, Leg: leg, Server: e.Server[leg], Why: Why(n.Why), Age: time.Duration(e.SeenAt-e.OpenedAt) * time.Millisecond})
}

// timeOf converts a time of the plane's clock to wall-clock time.
func timeOf(at uint32) time.Time {
	now, err := monotonic()
	if err != nil {
		now = at // cannot happen: CLOCK_MONOTONIC is always readable
	}
	return time.Now().Add(-elapsed(now, at))
}

// orderSize is the length of an order's frame. The plane replaces its contents by a packet, so there must be
// room for the largest headers: Ethernet, IPv6, and TCP with all options.
const orderSize = 14 + 40 + 60

// etherTypeOrder is the Ethernet type of orders, ETH_P_ORDER in table.h.
const etherTypeOrder = 0x88b5

// SendEvent sends the plane an event about a connection. The plane ignores it if the connection has ended.
func (d *Datapath) SendEvent(id ID, e Event) error {
	o := planeOrder{Slot: id.Slot, Generation: id.Generation, Seq: e.Seq, Event: uint8(e.Kind), Leg: uint8(e.Leg)}
	var frame bytes.Buffer
	frame.Write(make([]byte, 12))
	frame.Write(binary.BigEndian.AppendUint16(nil, etherTypeOrder))
	if err := binary.Write(&frame, binary.NativeEndian, o); err != nil {
		return fmt.Errorf("send event about connection %v to the plane: %w", id, err)
	}
	frame.Write(make([]byte, orderSize-frame.Len()))
	if err := d.relay.send(frame.Bytes()); err != nil {
		return fmt.Errorf("send event about connection %v to the plane: %w", id, err)
	}
	return nil
}
