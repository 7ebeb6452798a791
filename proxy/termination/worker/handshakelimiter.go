package worker

import (
	"cmp"
	"runtime"
	"slices"
	"time"
)

// handshakeLimiter is a semaphore that limits how many handshakes compute at once. Go's scheduler treats all goroutines alike, so
// without a limit, open connections and the heartbeat would queue behind a flood of handshakes. worker.mu guards it.
//
// Two rules alternate in choosing the next handshake. The first is round robin among client networks (client addresses or
// networks), so that no client network starves another. The second prefers the client network with the fewest pending clients,
// so that a single client gets through even a flood from very many addresses. In a tie, the newest client wins, because the
// oldest clients are about to be evicted.
type handshakeLimiter struct {
	count   int           // the number of permits; constant
	crowded chan struct{} // signals that a handshake has had to wait
	holders []*client
	waiters []waiter // oldest first
	served  uint64   // number of waiters that have been granted a permit
}

func newHandshakeLimiter() handshakeLimiter {
	return handshakeLimiter{count: runtime.GOMAXPROCS(0), crowded: make(chan struct{}, 1)}
}

// addThreadsInFloods lets Go run spare threads while handshakes wait for processors. A spare thread waits for the network, and
// the kernel prefers it to the handshakes when an open connection has data. A single spare thread is not enough, because the
// garbage collector takes a quarter of all threads, and the flood's connections must be accepted and closed. Without a flood,
// spare threads would make each request about 10% more expensive. addThreadsInFloods never returns.
func (l *handshakeLimiter) addThreadsInFloods() {
	const calm = 100 * time.Millisecond // short, because a browser's six connections can already make a handshake wait
	spare := l.count + 4
	for range l.crowded {
		runtime.GOMAXPROCS(l.count + spare)
		for isCrowded := true; isCrowded; {
			select {
			case <-l.crowded:
				time.Sleep(calm / 5) // a flood need not wake this goroutine for each handshake
			case <-time.After(calm):
				isCrowded = false
			}
		}
		runtime.GOMAXPROCS(l.count)
	}
}

// waiter is a client that is waiting for a CPU permit.
type waiter struct {
	client *client
	woken  chan struct{} // closed when it is granted a permit or leaves its handshake
}

// TakeProcessor implements termination.Client.
func (c *client) TakeProcessor() error {
	w := c.worker
	var woken <-chan struct{}
	w.mu.Lock()
	needsPermit := c.isInHandshake() && !slices.Contains(w.handshakeLimiter.holders, c)
	if needsPermit {
		woken = w.handshakeLimiter.ask(c)
	}
	w.mu.Unlock()
	switch {
	case woken != nil:
		<-woken
	case needsPermit:
		// Go preempts a goroutine only after 10 ms. Shorter handshakes would run one after the other and always find a free permit,
		// so a flood would wait in Go's run queue, ahead of the open connections. The yield moves the flood into the limiter.
		runtime.Gosched()
	}
	return c.ctx.Err()
}

// ReleaseProcessor implements termination.Client.
func (c *client) ReleaseProcessor() {
	c.worker.mu.Lock()
	defer c.worker.mu.Unlock()
	c.worker.handshakeLimiter.release(c)
}

// ask grants a permit to a client that has none, or returns the channel on which the client must wait for one.
func (l *handshakeLimiter) ask(c *client) <-chan struct{} {
	if len(l.holders) < l.count {
		l.holders = append(l.holders, c)
		return nil
	}
	c.clientNet.servedAt = cmp.Or(c.clientNet.servedAt, l.served+1) // a new client network queues behind the others
	wake(l.crowded)
	woken := make(chan struct{})
	l.waiters = append(l.waiters, waiter{c, woken})
	return woken
}

// release hands a client's permit, if it has one, to the next waiter.
func (l *handshakeLimiter) release(c *client) {
	i := slices.Index(l.holders, c)
	if i < 0 {
		return
	}
	l.holders = slices.Delete(l.holders, i, i+1)
	if len(l.waiters) > 0 {
		next := l.dequeue(l.next())
		l.served++
		next.clientNet.servedAt = l.served
		l.holders = append(l.holders, next)
	}
}

// next returns the index of the waiter that is granted the next permit.
func (l *handshakeLimiter) next() (best int) {
	rank := func(o *clientGroup) uint64 { return uint64(o.clients.Len()) }
	if l.served%2 == 1 {
		rank = func(o *clientGroup) uint64 { return o.servedAt }
	}
	for i, w := range l.waiters {
		if rank(w.client.clientNet) <= rank(l.waiters[best].client.clientNet) {
			best = i
		}
	}
	return best
}

// dequeue removes and wakes the waiter at index i and returns its client.
func (l *handshakeLimiter) dequeue(i int) *client {
	chosen := l.waiters[i]
	l.waiters = slices.Delete(l.waiters, i, i+1)
	close(chosen.woken)
	return chosen.client
}

// leave removes a client whose handshake has ended.
func (l *handshakeLimiter) leave(c *client) {
	if i := slices.IndexFunc(l.waiters, func(w waiter) bool { return w.client == c }); i >= 0 {
		l.dequeue(i)
	}
	l.release(c)
}
