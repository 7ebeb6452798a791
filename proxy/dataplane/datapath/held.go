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
func (h *replicatedGateData) replace(slot uint32, batch *replica.Batch) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.drop(slot)
	for _, piece := range batch.GetHeld() {
		if piece.Slot == slot {
			e := h.table.entries[slot].read()
			client, _ := e.RealClientAddrs()
			h.add(e.Generation, clientnet.Of(client.Addr()), piece)
		}
	}
}

// add keeps bytes of a connection, if its client network has room. The caller holds mu.
func (h *replicatedGateData) add(generation uint32, from clientnet.ID, piece *replica.HeldBytes) {
	if room := maxHeld - h.size - h.sizeOf[from]; len(piece.Data) > room {
		return
	}
	h.byConn[piece.Slot] = replicatedGateSegments{generation, from, append(h.byConn[piece.Slot].pieces, piece)}
	h.size += len(piece.Data)
	h.sizeOf[from] += len(piece.Data)
}

// drop removes the bytes of a slot. The caller holds mu.
func (h *replicatedGateData) drop(slot uint32) {
	held := h.byConn[slot]
	for _, piece := range held.pieces {
		h.size -= len(piece.Data)
		h.sizeOf[held.clientNet] -= len(piece.Data)
	}
	if h.sizeOf[held.clientNet] == 0 {
		delete(h.sizeOf, held.clientNet)
	}
	delete(h.byConn, slot)
}

// restore passes the data plane the bytes of each connection that it now serves, and whose numbers it knows.
func (h *replicatedGateData) restore() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	for slot, held := range h.byConn {
		e := h.table.entries[slot].read()
		hasEnded := e.Generation != held.generation || !e.IsLive()
		knowsNumbers := h.table.isCurrent(&e) && e.Conn.Phase.IsOpen() && e.Conn.Takeover != conn.TakeoverEstimated
		switch {
		case hasEnded:
			h.drop(slot)
		case knowsNumbers && h.table.mayAnswer(&e):
			h.drop(slot)
			if err := h.inject(conn.ID{Slot: slot, Generation: held.generation}, held.pieces); err != nil {
				return err
			}
		}
	}
	return nil
}

func (h *replicatedGateData) inject(id conn.ID, pieces []*replica.HeldBytes) error {
	for _, piece := range pieces {
		segment := relay.Segment{Seq: piece.Seq, Data: piece.Data}
		if err := h.commands.inject(id, conn.OriginRestored, int(piece.Leg), segment); err != nil {
			return fmt.Errorf("restore held bytes of connection %v: %w", id, err)
		}
	}
	return nil
}
