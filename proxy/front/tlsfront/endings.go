package tlsfront

import (
	"errors"
	"sync"
)

// ending is how a peer of TLS ends its stream.
type ending uint8

const (
	byCloseNotify ending = iota
	byFIN                // without close_notify: many programs close so, but so does a crash, and an attacker can forge it
)

// errUnannounced means that a server's ending cannot be passed on as it is.
var errUnannounced = errors.New("the server has closed without close_notify")

// endings carries the endings of one client's connection past the plane, which has only a FIN for both kinds. So a
// client gets close_notify only if its server has sent one, and the other way round.
//
// The nil pointer stands for a client of another worker: after a reload, the new worker gets the legs that join.
type endings struct {
	mu     sync.Mutex
	client ending
	// lengths has the bytes of the last server's stream that has ended in each way.
	lengths map[ending]int64
}

func (e *endings) noteClient(how ending, _ int64) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.client = how
	return nil
}

func (e *endings) forServer(int64) ending {
	if e == nil {
		return byFIN
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.client
}

func (e *endings) noteServer(how ending, length int64) error {
	if e == nil {
		if how == byFIN {
			return errUnannounced
		}
		return nil
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.lengths == nil {
		e.lengths = map[ending]int64{}
	}
	e.lengths[how] = length
	return nil
}

// forClient returns the ending of the server whose FIN the plane has passed on. If the servers have ended in different
// ways, that is the one whose stream is nearer in length to the client's. Masked text can make the lengths differ.
func (e *endings) forClient(length int64) ending {
	e.mu.Lock()
	defer e.mu.Unlock()
	bare, hasBare := e.lengths[byFIN]
	announced, hasAnnounced := e.lengths[byCloseNotify]
	distance := func(other int64) int64 { return max(length-other, other-length) }
	if !hasBare || hasAnnounced && distance(announced) <= distance(bare) {
		return byCloseNotify
	}
	return byFIN
}
