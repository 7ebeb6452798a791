package worker

import (
	"container/heap"
	"container/list"

	"sttcp/proxy/support/clientnet"
)

// pendingClientLimiter contains the clients that have not finished their handshake or login, grouped by client network (address
// or network). The zero value is empty.
//
// At a limit, the worker evicts the oldest client of the largest group, so a flood evicts only its own connections. Even a
// legitimate client at the attacker's address survives for as long as the flood needs to fill the limit once.
type pendingClientLimiter struct {
	size       int
	clientNets map[clientnet.ID]*clientGroup
	groupHeap  groupHeap
}

// clientGroup contains the clients of one client network.
type clientGroup struct {
	id       clientnet.ID
	clients  list.List // of *client, oldest first; never empty
	rank     int       // index in groupHeap
	servedAt uint64    // handshakeLimiter.served when it was last granted a CPU permit
}

func (g *clientGroup) oldest() *client { return g.clients.Front().Value.(*client) }

func (cr *pendingClientLimiter) add(c *client) {
	if cr.clientNets == nil {
		cr.clientNets = map[clientnet.ID]*clientGroup{}
	}
	cr.size++
	id := c.from()
	if o := cr.clientNets[id]; o != nil {
		c.clientNet = o
		c.place = o.clients.PushBack(c)
		heap.Fix(&cr.groupHeap, o.rank)
		return
	}
	o := &clientGroup{id: id}
	cr.clientNets[id] = o
	c.clientNet = o
	c.place = o.clients.PushBack(c)
	heap.Push(&cr.groupHeap, o)
}

// remove removes a client that the limiter contains.
func (cr *pendingClientLimiter) remove(c *client) {
	cr.size--
	o := c.clientNet
	c.clientNet = nil
	if o.clients.Len() == 1 {
		heap.Remove(&cr.groupHeap, o.rank)
		delete(cr.clientNets, o.id)
		return
	}
	o.clients.Remove(c.place)
	heap.Fix(&cr.groupHeap, o.rank)
}

// worst returns the client to evict first. The limiter must not be empty.
func (cr *pendingClientLimiter) worst() *client { return cr.groupHeap[0].oldest() }

// groupHeap is a heap.Interface. Its top is the client network with the most clients; ties go to the network with the oldest
// client.
type groupHeap []*clientGroup

func (h groupHeap) Len() int { return len(h) }

func (h groupHeap) Less(i, j int) bool {
	if a, b := h[i].clients.Len(), h[j].clients.Len(); a != b {
		return a > b
	}
	return h[i].oldest().began.Before(h[j].oldest().began)
}

func (h groupHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].rank = i
	h[j].rank = j
}

func (h *groupHeap) Push(x any) {
	o := x.(*clientGroup)
	o.rank = len(*h)
	*h = append(*h, o)
}

func (h *groupHeap) Pop() any {
	last := len(*h) - 1
	o := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	return o
}
