package worker

import (
	"runtime"
	"slices"
)

// processors bounds the handshakes that compute at the same time. Go's scheduler is fair to goroutines, so without a bound an open
// connection, and the heartbeat, would wait behind each handshake of a flood. worker.mu guards it.
//
// The next handshake is one of the origin with the fewest pending clients, and of these the one that has asked last. So a flood from
// some addresses delays only itself. In a flood from very many, the time goes to clients that are not about to be displaced.
type processors struct {
	holders []*client
	waiters []waiter // oldest first
}

// waiter is a client that waits for a processor.
type waiter struct {
	client *client
	woken  chan struct{} // is closed when it has one, or has left its handshake
}

// TakeProcessor implements front.Client.
func (c *client) TakeProcessor() error {
	w := c.worker
	var woken <-chan struct{}
	w.mu.Lock()
	if c.stage == inHandshake {
		woken = w.processors.ask(c)
	}
	w.mu.Unlock()
	if woken != nil {
		<-woken
	}
	return c.ctx.Err()
}

// ReleaseProcessor implements front.Client.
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
	case len(p.holders) < runtime.GOMAXPROCS(0):
		p.holders = append(p.holders, c)
		return nil
	}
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
		p.holders = append(p.holders, p.wake(p.next()))
	}
}

// next returns the index of the waiter that gets the next processor.
func (p *processors) next() (best int) {
	crowding := func(i int) int { return p.waiters[i].client.origin.clients.Len() }
	for i := range p.waiters {
		if crowding(i) <= crowding(best) {
			best = i
		}
	}
	return best
}

// wake removes the waiter with an index, and returns its client.
func (p *processors) wake(i int) *client {
	chosen := p.waiters[i]
	p.waiters = slices.Delete(p.waiters, i, i+1)
	close(chosen.woken)
	return chosen.client
}

// leave removes a client whose handshake has ended.
func (p *processors) leave(c *client) {
	if i := slices.IndexFunc(p.waiters, func(w waiter) bool { return w.client == c }); i >= 0 {
		p.wake(i)
	}
	p.release(c)
}
