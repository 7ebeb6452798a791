package order

import (
	"net/netip"
	"slices"
	"time"

	"sttcp/proxy/types/conn"
)

const (
	// maxBytes limits the memory of a queue. A client retransmits the packets that do not fit.
	maxBytes = 32 << 20
	// share limits a connection to this fraction of the free memory, so that uploads leave room for short requests.
	share = 16
	// maxPackets limits the packets of a connection, because each new packet is compared with all of them.
	maxPackets = 1024
	// packetOverhead is the approximate size of a packet excluding its payload, in bytes.
	packetOverhead = 256
)

// Packet is a client's segment that arrived before its connection's time slice.
type Packet struct {
	conn.DeferredSegment
	Client netip.Addr
	Since  time.Duration // when it began to wait
}

// Queue holds the packets that are waiting for a service's token. The zero value is an empty queue.
type Queue struct {
	line        waitQueue
	waiters     map[conn.ID]*waiter
	size        int // bytes
	holderState holderState
}

// waiter is a connection with queued packets.
type waiter struct {
	packets []Packet // in arrival order; never empty
	size    int      // bytes
}

// IsEmpty reports whether the queue has no packets.
func (q *Queue) IsEmpty() bool { return len(q.waiters) == 0 }

// Add copies a packet into the queue, unless the packet is a retransmission of a waiting packet, or there is no room.
func (q *Queue) Add(p Packet) {
	w := q.waiters[p.ID]
	if w == nil {
		w = &waiter{}
	}
	size := len(p.Data) + packetOverhead
	isFull := len(w.packets) == maxPackets || w.size+size > (maxBytes-q.size)/share
	if isFull || slices.ContainsFunc(w.packets, p.isPartOf) {
		return
	}
	if q.waiters == nil {
		q.waiters = map[conn.ID]*waiter{}
	}
	if len(w.packets) == 0 {
		q.waiters[p.ID] = w
		q.line.enter(p.Client, p.ID)
	}
	p.Data = slices.Clone(p.Data)
	w.packets = append(w.packets, p)
	w.size += size
	q.size += size
}

func (p Packet) isPartOf(other Packet) bool {
	return !conn.Before(p.Seq, other.Seq) && !conn.Before(other.Next(), p.Next())
}

// RequestEnd returns the sequence number after the last byte or FIN of a waiting connection.
func (q *Queue) RequestEnd(id conn.ID) uint32 {
	return slices.MaxFunc(q.waiters[id].packets, func(a, b Packet) int { return int(int32(a.Next() - b.Next())) }).Next()
}

// Take removes and returns the packets that a decision lets pass.
func (q *Queue) Take(d Decision) []Packet {
	w := q.waiters[d.To]
	delete(q.waiters, d.To)
	q.size -= w.size
	q.line.leave(w.packets[0].Client, d.To)
	q.holderState = holderState{}
	return w.packets
}

// Packets returns all waiting packets. Adding them to an empty queue gives the same order of time slices.
func (q *Queue) Packets() (all []Packet) {
	for _, client := range q.line.clients {
		for _, id := range q.line.connections[client] {
			all = append(all, q.waiters[id].packets...)
		}
	}
	return all
}
