package worker

import (
	"cmp"
	"runtime"
	"slices"
	"time"
)

// processors is a semaphore that limits how many handshakes compute at once. Go's scheduler treats all goroutines alike, so
// without a limit, open connections and the heartbeat would queue behind a flood of handshakes. worker.mu guards it.
//
// Two rules alternate in choosing the next handshake. The first is round robin among origins (client addresses or networks),
// so that no origin starves another. The second prefers the origin with the fewest pending clients, so that a single client
// gets through a flood from very many addresses. In a tie, the newest client wins, because the oldest clients are about to be
// evicted.
type processors struct {
	count   int           // it never changes
	crowded chan struct{} // signals that a handshake has had to wait
	holders []*client
	waiters []waiter // oldest first
	served  uint64   // number of waiters that have got a processor
}

func newProcessors() processors {
	return processors{count: runtime.GOMAXPROCS(0), crowded: make(chan struct{}, 1)}
}

// addThreadsInFloods lets Go run spare threads while handshakes wait for processors. A spare thread waits for the network, and the
// kernel prefers it to the handshakes when an open connection has data. A single spare thread is not enough, because the garbage
// collector takes a quarter of all threads, and the flood's connections must be accepted and closed. Without a flood, spare threads
// would cost each request a tenth more. addThreadsInFloods never returns.
func (p *processors) addThreadsInFloods() {
	const calm = 100 * time.Millisecond // short, because a browser's six connections can already make a handshake wait
	spare := p.count + 4
	for range p.crowded {
		runtime.GOMAXPROCS(p.count + spare)
		for isCrowded := true; isCrowded; {
			select {
			case <-p.crowded:
				time.Sleep(calm / 5) // a flood need not wake this goroutine for each handshake
			case <-time.After(calm):
				isCrowded = false
			}
		}
		runtime.GOMAXPROCS(p.count)
	}
}

// waiter is a client that waits for a processor.
type waiter struct {
	client *client
	woken  chan struct{} // is closed when it has one, or has left its handshake
}

// TakeProcessor implements termination.Client.
func (c *client) TakeProcessor() error {
	w := c.worker
	var woken <-chan struct{}
	w.mu.Lock()
	if c.shakesHands() {
		woken = w.processors.ask(c)
	}
	w.mu.Unlock()
	if woken != nil {
		<-woken
	}
	return c.ctx.Err()
}

// ReleaseProcessor implements termination.Client.
func (c *client) ReleaseProcessor() {
	c.worker.mu.Lock()
	defer c.worker.mu.Unlock()
	c.worker.processors.release(c)
}

// ask gives a client a processor, or returns the channel on which it must wait for one.
func (p *processors) ask(c *client) <-chan struct{} {
	switch {
	case slices.Contains(p.holders, c):
		return nil
	case len(p.holders) < p.count:
		p.holders = append(p.holders, c)
		return nil
	}
	c.origin.servedAt = cmp.Or(c.origin.servedAt, p.served+1) // a new origin queues behind the others
	wake(p.crowded)
	woken := make(chan struct{})
	p.waiters = append(p.waiters, waiter{c, woken})
	return woken
}

// release passes a client's processor on, if it has one.
func (p *processors) release(c *client) {
	i := slices.Index(p.holders, c)
	if i < 0 {
		return
	}
	p.holders = slices.Delete(p.holders, i, i+1)
	if len(p.waiters) > 0 {
		next := p.dequeue(p.next())
		p.served++
		next.origin.servedAt = p.served
		p.holders = append(p.holders, next)
	}
}

// next returns the index of the waiter that gets the next processor.
func (p *processors) next() (best int) {
	rank := func(o *cohort) uint64 { return uint64(o.clients.Len()) }
	if p.served%2 == 1 {
		rank = func(o *cohort) uint64 { return o.servedAt }
	}
	for i, w := range p.waiters {
		if rank(w.client.origin) <= rank(p.waiters[best].client.origin) {
			best = i
		}
	}
	return best
}

// dequeue removes and wakes the waiter with an index, and returns its client.
func (p *processors) dequeue(i int) *client {
	chosen := p.waiters[i]
	p.waiters = slices.Delete(p.waiters, i, i+1)
	close(chosen.woken)
	return chosen.client
}

// leave removes a client whose handshake has ended.
func (p *processors) leave(c *client) {
	if i := slices.IndexFunc(p.waiters, func(w waiter) bool { return w.client == c }); i >= 0 {
		p.dequeue(i)
	}
	p.release(c)
}
