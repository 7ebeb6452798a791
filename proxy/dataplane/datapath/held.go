package datapath

import (
	"fmt"
	"sync"

	"sttcp/proxy/dataplane/datapath/relay"
	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

// When a client pauses, one server has usually sent a few bytes beyond the client's window. These bytes wait in the store, and the server's
// retransmission timeout doubles throughout the pause, up to two minutes. A successor without these bytes would make the client wait for
// that timeout. The bytes are therefore replicated with the connection's record, and the successor puts them into its own store.

const (
	// maxHeldSegments is more than the two segments by which a server can exceed the window. A client that shrinks its window can cause
	// more to be held, but only harms itself.
	maxHeldSegments = 4
	// maxHeld bounds the bytes that a standby keeps for all connections. As in the store, no client network gets more than half.
	maxHeld = 64 << 20
)

// replicatedGateData keeps the held bytes of other gateways' connections, until this gateway serves these connections.
type replicatedGateData struct {
	table    *connTable
	commands *CommandSender

	mu     sync.Mutex
	byConn map[uint32]replicatedGateSegments // by slot
	size   int                               // total size of all pieces, in bytes
	sizeOf map[clientnet.ID]int
}

type replicatedGateSegments struct {
	generation uint32
	clientNet  clientnet.ID
	pieces     []*replica.HeldBytes
}

// replace stores the held bytes in a batch that belong to the record which was just written to a slot.
func (d *replicatedGateData) replace(slot uint32, batch *replica.Batch) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.drop(slot)
	for _, piece := range batch.GetHeld() {
		if piece.Slot == slot {
			e := d.table.entries[slot].read()
			client, _ := e.RealClientAddrs()
			d.add(e.Generation, clientnet.Of(client.Addr()), piece)
		}
	}
}

// add keeps bytes of a connection, if its client network has room. The caller holds mu.
func (d *replicatedGateData) add(generation uint32, from clientnet.ID, piece *replica.HeldBytes) {
	if room := maxHeld - d.size - d.sizeOf[from]; len(piece.Data) > room {
		return
	}
	d.byConn[piece.Slot] = replicatedGateSegments{generation, from, append(d.byConn[piece.Slot].pieces, piece)}
	d.size += len(piece.Data)
	d.sizeOf[from] += len(piece.Data)
}

// drop removes the bytes of a slot. The caller holds mu.
func (d *replicatedGateData) drop(slot uint32) {
	held := d.byConn[slot]
	for _, piece := range held.pieces {
		d.size -= len(piece.Data)
		d.sizeOf[held.clientNet] -= len(piece.Data)
	}
	if d.sizeOf[held.clientNet] == 0 {
		delete(d.sizeOf, held.clientNet)
	}
	delete(d.byConn, slot)
}

// restore passes the data plane the bytes of each connection that it now serves, and whose numbers it knows.
func (d *replicatedGateData) restore() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	for slot, held := range d.byConn {
		e := d.table.entries[slot].read()
		hasEnded := e.Generation != held.generation || !e.IsLive()
		knowsNumbers := d.table.isCurrent(&e) && e.Conn.Phase.IsOpen() && e.Conn.Takeover != conn.TakeoverEstimated
		switch {
		case hasEnded:
			d.drop(slot)
		case knowsNumbers && d.table.mayAnswer(&e):
			d.drop(slot)
			if err := d.inject(conn.ID{Slot: slot, Generation: held.generation}, held.pieces); err != nil {
				return err
			}
		}
	}
	return nil
}

func (d *replicatedGateData) inject(id conn.ID, pieces []*replica.HeldBytes) error {
	for _, piece := range pieces {
		segment := relay.Segment{Seq: piece.Seq, Data: piece.Data}
		if err := d.commands.inject(id, conn.OriginRestored, int(piece.Leg), segment); err != nil {
			return fmt.Errorf("restore held bytes of connection %v: %w", id, err)
		}
	}
	return nil
}
