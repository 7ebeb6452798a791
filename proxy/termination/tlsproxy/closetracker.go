package tlsproxy

import (
	"math"
	"sync"
)

// closeKind is how a TLS peer ends its stream.
type closeKind uint8

const (
	byFIN closeKind = iota // no close_notify: common, but also the result of a crash or a forged FIN
	byCloseNotify
)

// closeTracker records whether the client and the servers of one connection ended with close_notify or with a bare FIN. The
// data plane between them carries only a FIN in both cases. With this record, a client receives close_notify only if its server
// sent it, and vice versa.
//
// After a reload, a newly added server is handled by the new worker, which does not know how the client closed. An unknown
// ending is treated as byFIN.
type closeTracker struct {
	mu      sync.Mutex
	client  closeKind
	servers map[*socket]serverEnd // of the legs that the data plane has not dropped
}

type serverEnd struct {
	how    closeKind
	length int64 // bytes of the server's stream
}

func newCloseTracker() *closeTracker { return &closeTracker{servers: map[*socket]serverEnd{}} }

func (t *closeTracker) recordClient(how closeKind, _ int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.client = how
}

func (t *closeTracker) forServer(int64) closeKind {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.client
}

// watchServer makes the stream to a server record how the server closes, and close the same way as the client.
func (t *closeTracker) watchServer(server *tlsStream) {
	server.onEnd = func(how closeKind, length int64) { t.recordServer(server.transport(), how, length) }
	server.endAfter = t.forServer
}

func (t *closeTracker) recordServer(server *socket, how closeKind, length int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.servers[server] = serverEnd{how, length}
}

// dropServer removes the ending of a server whose leg the data plane has dropped.
func (t *closeTracker) dropServer(server *socket) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.servers, server)
}

// forClient returns how to end the client's stream: in the same way as the server whose FIN the data plane forwarded. It picks
// the server whose stream is closest in length to the client's stream, because masked text can make the lengths differ.
func (t *closeTracker) forClient(length int64) closeKind {
	t.mu.Lock()
	defer t.mu.Unlock()
	how, least := byFIN, int64(math.MaxInt64)
	for _, end := range t.servers {
		distance := max(length-end.length, end.length-length)
		if distance < least || distance == least && end.how == byCloseNotify {
			how = end.how
			least = distance
		}
	}
	return how
}
