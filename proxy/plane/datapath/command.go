package datapath

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"unsafe"

	"golang.org/x/sys/unix"

	"sttcp/proxy/types/conn"
)

const (
	ethernetHeader = 14
	// commandSize is the length of a command's frame. The data plane replaces its contents by a packet, so there must be
	// room for the largest headers: Ethernet, IPv6, and TCP with all options.
	commandSize = ethernetHeader + max(ip6Header+60, int(unsafe.Sizeof(conn.RawCommandFrame{})))
	// etherTypeCommand is the Ethernet type of a command's frame.
	etherTypeCommand = uint16(planeConstantC_ETH_P_COMMAND)
)

// SendCommand sends the data plane a command about a connection. The data plane silently ignores an outdated command, or one
// for a closed connection, so nil does not confirm any effect. An error means that sending has failed, or that the connection
// cannot reach the server of a CommandJoin.
func (d *Datapath) SendCommand(id conn.ID, command conn.Command) error {
	f := &conn.RawCommandFrame{Slot: id.Slot, Generation: id.Generation, Command: command.Encode()}
	if command.Kind == conn.CommandJoin {
		f.Command.Random = rand.Uint32()
		if err := d.services.addressLeg(id, command, f); err != nil {
			return fmt.Errorf("address a new leg of connection %v: %w", id, err)
		}
	}
	return d.relay.sendFrame(f)
}

// sendCommand sends a command that consists only of its kind and a leg.
func (r *relay) sendCommand(c pendingCommand) error {
	command := conn.RawCommand{Kind: c.kind, Leg: uint8(c.leg)}
	return r.sendFrame(&conn.RawCommandFrame{Slot: c.id.Slot, Generation: c.id.Generation, Command: command})
}

func (r *relay) sendFrame(f *conn.RawCommandFrame) error {
	var frame [commandSize]byte
	binary.BigEndian.PutUint16(frame[12:], etherTypeCommand)
	copy(frame[ethernetHeader:], unsafe.Slice((*byte)(unsafe.Pointer(f)), unsafe.Sizeof(*f)))
	if err := r.send(offload{}, frame[:]); err != nil {
		return fmt.Errorf("send command about connection %v to the data plane: %w", conn.ID{Slot: f.Slot, Generation: f.Generation}, err)
	}
	return nil
}

// Release returns response bytes that the daemon has held to the data plane. The data plane forwards them if they are the
// next bytes that the client expects, or a retransmission.
func (d *Datapath) Release(id conn.ID, r conn.Release) error {
	segment := injected{conn.Segment{Seq: r.Seq, Data: r.Data}, conn.Header{Urgent: r.Urgent}}
	if err := d.inject(id, conn.OriginReleased, r.Leg, segment); err != nil {
		return fmt.Errorf("release held bytes of connection %v: %w", id, err)
	}
	return nil
}

// injected is a segment that the daemon passes to the data plane.
type injected struct {
	conn.Segment
	conn.Header
}

// inject passes a segment to the data plane as if the given end of the connection had sent it. The kernel splits the segment
// to fit the MSS, and computes the checksums.
func (d *Datapath) inject(id conn.ID, origin conn.Origin, end int, segment injected) error {
	e := d.table.entries[id.Slot].read()
	if e.Generation != id.Generation {
		return nil
	}
	gateway, sender := e.End[end].To.AddrPorts()
	headers := packetHeaders(sender, gateway, segment)
	ip := len(headers) - releaseHeader
	offloads := offload{
		flags:          unix.VIRTIO_NET_HDR_F_NEEDS_CSUM,
		checksumStart:  uint16(ethernetHeader + ip),
		checksumOffset: tcpChecksum,
	}
	if size := e.segmentSize(); len(segment.Data) > size {
		offloads.gsoType = unix.VIRTIO_NET_HDR_GSO_TCPV4
		offloads.gsoSize = uint16(size)
		offloads.headerLength = uint16(ethernetHeader + len(headers))
		if ip == ip6Header {
			offloads.gsoType = unix.VIRTIO_NET_HDR_GSO_TCPV6
		}
	}
	return d.relay.send(offloads, relayEthernetHeader(origin, headers), headers, segment.Data)
}

// segmentSize returns the most payload that fits a segment to any end with a header of releaseHeader bytes.
func (e *planeEntry) segmentSize() int {
	const smallest = 88 // TCP_MIN_MSS of Linux
	size := min(e.Mss, e.Conn.Client.Mss)
	for _, mss := range []uint16{e.Conn.Leg[0].Mss, e.Conn.Leg[1].Mss} {
		size = min(size, cmp.Or(mss, size))
	}
	return max(smallest, int(size)) - (releaseHeader - tcpHeader)
}

// relayEthernetHeader returns the Ethernet header of a packet for the data plane. Its first byte is the packet's origin.
func relayEthernetHeader(origin conn.Origin, packet []byte) []byte {
	b := make([]byte, ethernetHeader)
	b[0] = byte(origin)
	binary.BigEndian.PutUint16(b[12:], etherType(packet))
	return b
}

const (
	releaseHeader = tcpHeader + 12 // has room for timestamps, which the data plane fills in

	timestampsOption = "\x01\x01\x08\x0a" // two NOPs, kind and length: RFC 7323, appendix A

	// Offsets in the TCP header.
	tcpOffset   = 12
	tcpFlags    = 13
	tcpWindow   = 14
	tcpChecksum = 16

	tcpFIN, tcpPSH, tcpACK, tcpURG = 0x01, 0x08, 0x10, 0x20
)

// packetHeaders returns the IP and TCP headers of a segment. The TCP checksum covers only the pseudo-header.
func packetHeaders(from, to netip.AddrPort, segment injected) []byte {
	const hops, dontFragment = 64, 0x40
	length := releaseHeader + len(segment.Data)
	addresses := append(from.Addr().AsSlice(), to.Addr().AsSlice()...)
	var ip []byte
	if from.Addr().Is4() {
		ip = append([]byte{0x45, 0, 0, 0, 0, 0, dontFragment, 0, hops, unix.IPPROTO_TCP, 0, 0}, addresses...)
		binary.BigEndian.PutUint16(ip[2:], uint16(ip4Header+length))
		binary.BigEndian.PutUint16(ip[10:], checksum(ip))
	} else {
		ip = append([]byte{ip6Version << 4, 0, 0, 0, 0, 0, unix.IPPROTO_TCP, hops}, addresses...)
		binary.BigEndian.PutUint16(ip[4:], uint16(length))
	}
	tcp := make([]byte, releaseHeader)
	binary.BigEndian.PutUint16(tcp, from.Port())
	binary.BigEndian.PutUint16(tcp[2:], to.Port())
	binary.BigEndian.PutUint32(tcp[4:], segment.Seq)
	binary.BigEndian.PutUint32(tcp[8:], segment.Ack)
	tcp[tcpOffset] = releaseHeader / 4 << 4
	tcp[tcpFlags] = tcpPSH | tcpACK
	binary.BigEndian.PutUint16(tcp[tcpWindow:], segment.Window)
	if segment.HasTimestamps {
		copy(tcp[tcpHeader:], timestampsOption)
		binary.BigEndian.PutUint32(tcp[tcpHeader+4:], segment.TSval)
		binary.BigEndian.PutUint32(tcp[tcpHeader+8:], segment.TSecr)
	}
	if segment.FIN {
		tcp[tcpFlags] |= tcpFIN
	}
	if segment.Urgent != 0 {
		tcp[tcpFlags] |= tcpURG
		binary.BigEndian.PutUint16(tcp[18:], segment.Urgent)
	}
	binary.BigEndian.PutUint16(tcp[tcpChecksum:], ^checksum(pseudoHeader(addresses, length)))
	return append(ip, tcp...)
}

// pseudoHeader returns bytes with the sum of a TCP pseudo-header (RFC 9293, 3.1; RFC 8200, 8.1).
func pseudoHeader(addresses []byte, length int) []byte {
	b := binary.BigEndian.AppendUint32(append([]byte(nil), addresses...), uint32(length))
	return binary.BigEndian.AppendUint32(b, unix.IPPROTO_TCP)
}
