package relay

import (
	"encoding/binary"
	"fmt"
	"unsafe"

	"sttcp/proxy/types/conn"
)

// commandSize is the length of a command's frame. The data plane replaces its contents with a packet, so there must be room for the largest
// headers: Ethernet, IPv6, and TCP with all options.
const commandSize = ethernetHeader + max(ip6Header+60, int(unsafe.Sizeof(conn.RawCommandFrame{})))

// SendFrame sends a command with all its arguments.
func (p *VethPair) SendFrame(f *conn.RawCommandFrame) error {
	var frame [commandSize]byte
	binary.BigEndian.PutUint16(frame[12:], p.commandType)
	copy(frame[ethernetHeader:], unsafe.Slice((*byte)(unsafe.Pointer(f)), unsafe.Sizeof(*f)))
	if err := p.send(virtioHeader{}, frame[:]); err != nil {
		return fmt.Errorf("send command for connection %v to the data plane: %w", conn.ID{Slot: f.Slot, Generation: f.Generation}, err)
	}
	return nil
}

// Command is a command that consists only of its kind and a leg.
type Command struct {
	ID   conn.ID
	Kind conn.CommandKind
	Leg  int
}

// Send sends commands in their order and stops at the first error.
func (p *VethPair) Send(commands ...Command) error {
	for _, c := range commands {
		command := conn.RawCommand{Kind: c.Kind, Leg: uint8(c.Leg)}
		if err := p.SendFrame(&conn.RawCommandFrame{Slot: c.ID.Slot, Generation: c.ID.Generation, Command: command}); err != nil {
			return err
		}
	}
	return nil
}
