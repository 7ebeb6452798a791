package datapath

import (
	"cmp"
	"fmt"
	"math/rand/v2"

	"sttcp/proxy/plane/datapath/relay"
	"sttcp/proxy/types/conn"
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
	return d.relay.SendFrame(f)
}

// Release returns response bytes that the daemon has held to the data plane. The data plane forwards them if they are the
// next bytes that the client expects, or a retransmission.
func (d *Datapath) Release(id conn.ID, r conn.Release) error {
	segment := relay.Segment{Segment: conn.Segment{Seq: r.Seq, Data: r.Data}, Header: conn.Header{Urgent: r.Urgent}}
	if err := d.inject(id, conn.OriginReleased, r.Leg, segment); err != nil {
		return fmt.Errorf("release held bytes of connection %v: %w", id, err)
	}
	return nil
}

// inject passes a segment to the data plane as if the given end of the connection had sent it.
func (d *Datapath) inject(id conn.ID, origin conn.Origin, end int, segment relay.Segment) error {
	e := d.table.entries[id.Slot].read()
	if e.Generation != id.Generation {
		return nil
	}
	gateway, sender := e.End[end].To.AddrPorts()
	return d.relay.SendSegment(origin, sender, gateway, segment, e.smallestMSS())
}

// smallestMSS returns the MSS that fits all ends of a connection.
func (e *planeEntry) smallestMSS() int {
	const smallest = 88 // TCP_MIN_MSS of Linux
	size := min(e.Mss, e.Conn.Client.Mss)
	for _, mss := range []uint16{e.Conn.Leg[0].Mss, e.Conn.Leg[1].Mss} {
		size = min(size, cmp.Or(mss, size))
	}
	return max(smallest, int(size))
}
