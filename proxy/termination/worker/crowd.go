package worker

import (
	"container/heap"
	"container/list"

	"sttcp/proxy/support/clientnet"
)

// crowd contains the clients that have not finished their handshake or login, grouped by origin (address or network). The
// zero value is empty.
//
// At a limit, the worker evicts the oldest client of the largest group. So a flood evicts only its own connections. Even a
// legitimate client at the attacker's address survives for as long as the flood needs to fill the limit once.
type crowd struct {
	size    int
	origins map[clientnet.ID]*cohort
	ranking ranking
}

// cohort contains the clients of one origin.
type cohort struct {
	id       clientnet.ID
	clients  list.List // of *client, oldest first; never empty
	rank     int       // index in the ranking
	servedAt uint64    // processors.served when it last got a processor
}

func (o *cohort) oldest() *client { return o.clients.Front().Value.(*client) }

func (cr *crowd) add(c *client) {
	if cr.origins == nil {
		cr.origins = map[clientnet.ID]*cohort{}
	}
	cr.size++
	id := c.from()
	if o := cr.origins[id]; o != nil {
		c.origin = o
		c.place = o.clients.PushBack(c)
		heap.Fix(&cr.ranking, o.rank)
		return
	}
	o := &cohort{id: id}
	cr.origins[id] = o
	c.origin = o
	c.place = o.clients.PushBack(c)
	heap.Push(&cr.ranking, o)
}

// remove removes a client that the crowd contains.
func (cr *crowd) remove(c *client) {
	cr.size--
	o := c.origin
	c.origin = nil
	if o.clients.Len() == 1 {
		heap.Remove(&cr.ranking, o.rank)
		delete(cr.origins, o.id)
		return
	}
	o.clients.Remove(c.place)
	heap.Fix(&cr.ranking, o.rank)
}

// worst returns the client that has to go first. The crowd must not be empty.
func (cr *crowd) worst() *client { return cr.ranking[0].oldest() }

// ranking is a heap.Interface. Its first origin has the most clients, and of such origins the oldest client.
type ranking []*cohort

func (r ranking) Len() int { return len(r) }

func (r ranking) Less(i, j int) bool {
	if a, b := r[i].clients.Len(), r[j].clients.Len(); a != b {
		return a > b
	}
	return r[i].oldest().began.Before(r[j].oldest().began)
}

func (r ranking) Swap(i, j int) {
	r[i], r[j] = r[j], r[i]
	r[i].rank = i
	r[j].rank = j
}

func (r *ranking) Push(x any) {
	o := x.(*cohort)
	o.rank = len(*r)
	*r = append(*r, o)
}

func (r *ranking) Pop() any {
	last := len(*r) - 1
	o := (*r)[last]
	(*r)[last] = nil
	*r = (*r)[:last]
	return o
}
