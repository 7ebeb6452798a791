package tlsproxy

import (
	"math"
	"sync"
)

// ending is how a peer of TLS ends its stream.
type ending uint8

const (
	byFIN ending = iota // without close_notify: many programs close so, but so does a crash, and an attacker can forge it
	byCloseNotify
)

// endings records whether the client and the servers of one connection have ended with close_notify or with a bare FIN. The
// data plane between them carries only a FIN in both cases. With this record, a client gets close_notify only if its server
// has sent it, and vice versa.
//
// After a reload, a newly added server is handled by the new worker, which does not know the client's ending. An unknown
// ending counts as byFIN.
type endings struct {
	mu      sync.Mutex
	client  ending
	servers map[*socket]serverEnd // of the legs that the data plane has not dropped
}

type serverEnd struct {
	how    ending
	length int64 // bytes of the server's stream
}

func newEndings() *endings { return &endings{servers: map[*socket]serverEnd{}} }

func (e *endings) noteClient(how ending, _ int64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.client = how
}

func (e *endings) forServer(int64) ending {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.client
}

// watchServer makes the stream to a server record the server's ending, and repeat the client's ending.
func (e *endings) watchServer(server *encrypted) {
	server.onEnd = func(how ending, length int64) { e.noteServer(server.transport(), how, length) }
	server.endAfter = e.forServer
}

func (e *endings) noteServer(server *socket, how ending, length int64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.servers[server] = serverEnd{how, length}
}

// dropServer removes the ending of a server whose leg the data plane has dropped.
func (e *endings) dropServer(server *socket) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.servers, server)
}

// forClient returns how to end the client's stream: in the same way as the server whose FIN the data plane has forwarded. It
// picks the server whose stream is closest in length to the client's stream, because masked text can make the lengths differ.
func (e *endings) forClient(length int64) ending {
	e.mu.Lock()
	defer e.mu.Unlock()
	how, least := byFIN, int64(math.MaxInt64)
	for _, end := range e.servers {
		distance := max(length-end.length, end.length-length)
		if distance < least || distance == least && end.how == byCloseNotify {
			how = end.how
			least = distance
		}
	}
	return how
}
