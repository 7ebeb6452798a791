package capture

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/mdlayher/socket"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

const (
	queueSize = 16 << 20 // bytes of packets that wait in the kernel; it drops further ones
	maxPacket = 1 << 17  // bytes; more than the length field of IP can say

	// These constants limit the rate at which a capture reads. Excess packets stay in the socket's queue, which keeps a
	// contiguous run of them.
	period           = 250 * time.Millisecond
	packetsPerPeriod = 5000
	bytesPerPeriod   = 2 << 20
)

// Capture reads the packets of a service's legs from a packet socket (packet(7)). The socket gets a server's packets before
// the data plane does, and the client's after the data plane has sent them. It is not safe for concurrent use.
type Capture struct {
	socket   *socket.Conn
	follower *follower
	packet   []byte
	control  []byte
	dropped  uint32 // the kernel's count at the last packet
}

// Start begins to capture the legs to some servers, on all interfaces except those with the ignored indexes. The
// caller must call Close.
func Start(servers []Server, ignored []int, table Table) (*Capture, error) {
	conn, err := socket.Socket(unix.AF_PACKET, unix.SOCK_DGRAM, 0, "capture", nil) // it gets no packets before Bind
	if err != nil {
		return nil, fmt.Errorf("open a packet socket: %w", err)
	}
	if err := configure(conn, filter(servers, ignored)); err != nil {
		return nil, errors.Join(fmt.Errorf("set up a packet socket: %w", err), conn.Close())
	}
	packet, control := make([]byte, maxPacket), make([]byte, unix.CmsgSpace(4))
	return &Capture{socket: conn, follower: newFollower(table), packet: packet, control: control}, nil
}

func configure(conn *socket.Conn, filter []bpf.Instruction) error {
	program, err := bpf.Assemble(filter)
	if err != nil {
		return err
	}
	err = errors.Join(conn.SetBPF(program), conn.SetReadBuffer(queueSize/2), // the kernel doubles it
		conn.SetsockoptInt(unix.SOL_SOCKET, unix.SO_RXQ_OVFL, 1))
	if err != nil {
		return err
	}
	all := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ALL))
	return conn.Bind(&unix.SockaddrLinklayer{Protocol: all})
}

// Close ends the capture.
func (c *Capture) Close() error { return c.socket.Close() }

// Next reads packets for a quarter of a second, and returns their records, which may be none. If ctx ends, the error is
// its cause. A caller that is slow gets gaps, and never delays a packet.
func (c *Capture) Next(ctx context.Context) ([]Record, error) {
	reading, cancel := context.WithTimeout(ctx, period)
	defer cancel()
	c.follower.sweep()
	for packets, bytes := 0, 0; packets < packetsPerPeriod && bytes < bytesPerPeriod && reading.Err() == nil; packets++ {
		size, err := c.read(reading)
		if err != nil && reading.Err() == nil {
			return nil, fmt.Errorf("read from a packet socket: %w", err)
		}
		bytes += size
	}
	<-reading.Done()
	return c.follower.flush(), context.Cause(ctx)
}

// read handles one packet, and returns its size.
func (c *Capture) read(ctx context.Context) (int, error) {
	size, controlSize, _, from, err := c.socket.Recvmsg(ctx, c.packet, c.control, 0)
	if err != nil {
		return 0, err
	}
	if controlSize > 0 { // only SO_RXQ_OVFL is on
		if dropped := binary.NativeEndian.Uint32(c.control[unix.CmsgLen(0):]); dropped != c.dropped {
			c.dropped = dropped
			c.follower.missPackets()
		}
	}
	link, _ := from.(*unix.SockaddrLinklayer)
	return size, c.follower.handlePacket(c.packet[:size], link != nil && link.Pkttype == unix.PACKET_OUTGOING)
}
