package tlsproxy

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"sync/atomic"

	"sttcp/proxy/support/panics"
	"sttcp/proxy/termination"
)

var errBroken = errors.New("the connection has broken")

// stream is one side of a relay. One goroutine reads it, and another writes it.
type stream interface {
	// read returns the next bytes, or io.EOF when the stream is closed gracefully. The caller owns the chunk.
	read() (*chunk, error)
	// write sends a chunk and frees it.
	write(*chunk) error
	closeWrite() error
	transport() *socket
}

// resetReason is why a relay reset its streams.
type resetReason struct {
	at  stream // the stream that failed first; nil if the context ended
	err error
}

// relay copies between two streams and supports half-close. If one stream fails, the other stream receives the data that was
// already read, followed by a RST.
type relay struct {
	sides    [2]stream
	finished atomic.Int32 // directions that have ended gracefully
	ended    sync.Once
	failure  *resetReason
}

// runRelay returns when it has closed both streams. It returns nil if both directions ended gracefully. The caller must have
// called resetOnClose for both sockets.
func runRelay(ctx context.Context, a, b stream) *resetReason {
	r := &relay{sides: [2]stream{a, b}}
	a.transport().source, b.transport().source = b.transport(), a.transport()
	defer context.AfterFunc(ctx, func() { r.end(&resetReason{err: ctx.Err()}) })()
	var back sync.WaitGroup
	back.Go(func() { r.forward(b, a) })
	r.forward(a, b)
	back.Wait()
	r.end(&resetReason{a, errBroken}) // if both sockets broke, each direction left this call to the other
	return r.failure
}

// forward serves one direction.
func (r *relay) forward(from, to stream) {
	defer panics.Contain(func() { r.end(&resetReason{from, panics.ErrContained}) })
	readErr, writeErr := copyStream(from, to)
	switch {
	case readErr == errDismissed:
		to.transport().awaitDelivery() // closing with unread data would send a RST
		r.end(nil, from, to)
	case errors.Is(readErr, errRefused):
		to.transport().awaitDelivery()
		r.end(&resetReason{to, readErr}, to) // after a FIN, a server could execute the beginning of the refused request
	case writeErr != nil && to.transport().isBroken():
		// The other direction ends the relay once it has forwarded what this peer sent earlier.
	case writeErr != nil:
		r.end(&resetReason{from, writeErr})
	case readErr != nil:
		to.transport().awaitDelivery()
		r.end(&resetReason{from, readErr})
	case r.finished.Add(1) == int32(len(r.sides)):
		r.end(nil, from, to)
	default:
		from.transport().awaitHangUp()
		if to.transport().awaitDelivery() {
			r.end(&resetReason{from, errBroken})
		} else {
			r.end(&resetReason{from, errBroken}, to) // its stream is complete, so the kernel may keep retransmitting
		}
	}
}

// copyStream copies one direction, including its EOF.
func copyStream(from, to stream) (readErr, writeErr error) {
	for {
		c, err := from.read()
		if err == io.EOF {
			return nil, to.closeWrite()
		}
		if err != nil {
			return err, nil
		}
		if err := to.write(c); err != nil {
			return nil, err
		}
	}
}

// end closes both sockets, which interrupts all blocked calls. It resets those that are not spared. Only the first call has any
// effect.
func (r *relay) end(f *resetReason, spared ...stream) {
	r.ended.Do(func() {
		r.failure = f
		for _, side := range r.sides {
			if slices.Contains(spared, side) {
				closeInOrder(side.transport().tcp)
			} else {
				termination.Reset(side.transport().tcp)
			}
		}
	})
}
