package order

import (
	"net/netip"
	"slices"
	"time"

	"sttcp/proxy/types/conn"
)

// timeSlice is for how long the connections of one client may have their turns in a row.
const timeSlice = 50 * time.Millisecond

// line orders the waiting connections. Client addresses are served round robin. Within its time slice, an address gets one
// turn for each connection that was waiting. So a connection pool with short requests waits only once for a slow client, and
// a slow client gains nothing by opening many connections.
type line struct {
	clients     []netip.Addr             // the first client is being served
	connections map[netip.Addr][]conn.ID // of each client, in the order of their arrival
	turnsLeft   int                      // of the first client
	sliceEnd    time.Duration            // 0: its time slice has not begun
}

func (l *line) enter(client netip.Addr, id conn.ID) {
	if l.connections == nil {
		l.connections = map[netip.Addr][]conn.ID{}
	}
	if len(l.connections[client]) == 0 {
		l.clients = append(l.clients, client)
	}
	l.connections[client] = append(l.connections[client], id)
}

// next returns the connection that gets the next turn. The line must not be empty.
func (l *line) next(now time.Duration) conn.ID {
	if isOver := l.turnsLeft <= 0 || now >= l.sliceEnd; isOver && l.sliceEnd != 0 {
		l.clients = append(l.clients[1:], l.clients[0])
		l.sliceEnd = 0
	}
	waiting := l.connections[l.clients[0]]
	if l.sliceEnd == 0 {
		l.sliceEnd = now + timeSlice
		l.turnsLeft = len(waiting)
	}
	return waiting[0]
}

func (l *line) leave(client netip.Addr, id conn.ID) {
	isFirst := client == l.clients[0]
	if isFirst {
		l.turnsLeft--
	}
	l.connections[client] = without(l.connections[client], id)
	if len(l.connections[client]) > 0 {
		return
	}
	delete(l.connections, client)
	l.clients = without(l.clients, client)
	if isFirst {
		l.sliceEnd = 0
	}
}

// without removes an element that the list has. That is cheapest for the first element.
func without[T comparable](list []T, element T) []T {
	i := slices.Index(list, element)
	copy(list[1:], list[:i])
	return list[1:]
}
