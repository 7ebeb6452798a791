package order

import (
	"net/netip"
	"slices"
	"time"

	"sttcp/proxy/types/conn"
)

// timeSlice is how long the connections of one client address may hold the token in succession.
const timeSlice = 50 * time.Millisecond

// waitQueue orders the waiting connections. Client addresses are served round robin. During its turn, an address is granted one
// time slice for each connection that was waiting. A connection pool with short requests therefore waits only once for a slow
// client, and a slow client gains nothing by opening many connections.
type waitQueue struct {
	clients     []netip.Addr             // the first client is being served
	connections map[netip.Addr][]conn.ID // by client, in arrival order
	grantsLeft  int                      // grants remaining for the first client
	sliceEnd    time.Duration            // end of the first client's turn; 0 if it has not begun
}

func (q *waitQueue) enter(client netip.Addr, id conn.ID) {
	if q.connections == nil {
		q.connections = map[netip.Addr][]conn.ID{}
	}
	if len(q.connections[client]) == 0 {
		q.clients = append(q.clients, client)
	}
	q.connections[client] = append(q.connections[client], id)
}

// next returns the connection that gets the next time slice. The line must not be empty.
func (q *waitQueue) next(now time.Duration) conn.ID {
	if isOver := q.grantsLeft <= 0 || now >= q.sliceEnd; isOver && q.sliceEnd != 0 {
		q.clients = append(q.clients[1:], q.clients[0])
		q.sliceEnd = 0
	}
	waiting := q.connections[q.clients[0]]
	if q.sliceEnd == 0 {
		q.sliceEnd = now + timeSlice
		q.grantsLeft = len(waiting)
	}
	return waiting[0]
}

func (q *waitQueue) leave(client netip.Addr, id conn.ID) {
	isFirst := client == q.clients[0]
	if isFirst {
		q.grantsLeft--
	}
	q.connections[client] = without(q.connections[client], id)
	if len(q.connections[client]) > 0 {
		return
	}
	delete(q.connections, client)
	q.clients = without(q.clients, client)
	if isFirst {
		q.sliceEnd = 0
	}
}

// without removes an element, which must be in the list. Removing the first element is cheapest.
func without[T comparable](list []T, element T) []T {
	i := slices.Index(list, element)
	copy(list[1:], list[:i])
	return list[1:]
}
