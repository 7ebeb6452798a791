package login

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"sttcp/proxy/front"
)

const (
	// An origin may try guessBurst wrong secrets at once, and then one every guessEvery.
	guessBurst = 10
	guessEvery = 3 * time.Second
	// guessRecheck is the interval at which a waiting attempt checks for a refund.
	guessRecheck = 100 * time.Millisecond

	// An origin may have maxIdlers logins with legs that have waited for their clients for more than idleAfter. sshd's
	// default for MaxStartups begins to refuse connections at 10 unfinished logins.
	maxIdlers = 8
	idleAfter = time.Second

	// maxLoginBytes bounds what a client may send before it has logged in. While an attempt waits for the servers, the
	// library would store 4 MiB.
	maxLoginBytes = 128 << 10

	warnEvery = time.Minute
)

var errLongLogin = errors.New("too much data before the login")

// rationedConn fails after maxLoginBytes, unless it is free.
type rationedConn struct {
	net.Conn
	isFree   atomic.Bool
	received int
}

func (c *rationedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.isFree.Load() {
		return n, err
	}
	c.received += n
	if c.received > maxLoginBytes {
		return 0, errLongLogin
	}
	return n, err
}

// guesses slows down origins that try wrong secrets. It delays attempts and refuses none, so a user who shares an
// address with an attacker can still log in.
type guesses struct {
	now     func() time.Time
	mu      sync.Mutex
	paidAt  map[front.Origin]time.Time // when the origin has all its guesses again
	sweptAt time.Time
}

// take waits until an origin may try a secret. It returns false if ctx ends first.
func (g *guesses) take(ctx context.Context, from front.Origin) bool {
	for !g.tryTake(from) {
		select {
		case <-time.After(guessRecheck):
		case <-ctx.Done():
			return false
		}
	}
	return true
}

func (g *guesses) tryTake(from front.Origin) bool {
	const maxDebt = guessBurst * guessEvery
	g.mu.Lock()
	defer g.mu.Unlock()
	now := g.now()
	if now.Sub(g.sweptAt) > maxDebt { // so the map has only the origins of the last minute
		maps.DeleteFunc(g.paidAt, func(_ front.Origin, paidAt time.Time) bool { return paidAt.Before(now) })
		g.sweptAt = now
	}
	debt := max(0, g.paidAt[from].Sub(now)) + guessEvery
	if debt > maxDebt {
		return false
	}
	g.paidAt[from] = now.Add(debt)
	return true
}

// refund undoes a take.
func (g *guesses) refund(to front.Origin) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if paidAt, hasDebt := g.paidAt[to]; hasDebt {
		g.paidAt[to] = paidAt.Add(-guessEvery)
	}
}

// idlers keeps an origin from filling the servers' room for unfinished logins.
type idlers struct {
	after time.Duration
	mu    sync.Mutex
	count map[front.Origin]int
}

// watch counts a login as idle when it has waited for a while, or calls giveWay if its origin has enough idle ones.
// When stop has returned, the login is not counted, and giveWay does not run. stop may be called repeatedly.
func (i *idlers) watch(from front.Origin, giveWay func()) (stop func()) {
	isCounted := make(chan bool, 1)
	timer := time.AfterFunc(i.after, func() {
		hasRoom := i.add(from, 1)
		if !hasRoom {
			giveWay()
		}
		isCounted <- hasRoom
	})
	return sync.OnceFunc(func() {
		if !timer.Stop() && <-isCounted {
			i.add(from, -1)
		}
	})
}

// add changes the count of an origin, unless it would exceed maxIdlers.
func (i *idlers) add(from front.Origin, change int) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	switch count := i.count[from] + change; {
	case count > maxIdlers:
		return false
	case count == 0:
		delete(i.count, from)
	default:
		i.count[from] = count
	}
	return true
}

// warnings keeps clients from filling the log.
type warnings struct {
	mu       sync.Mutex
	loggedAt map[[2]string]time.Time // by message and server
}

// log logs a warning about a server, unless it has done so within warnEvery.
func (w *warnings) log(log *slog.Logger, message, server string, attributes ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if key := [2]string{message, server}; time.Since(w.loggedAt[key]) >= warnEvery {
		w.loggedAt[key] = time.Now()
		log.With("server", server).Warn(message, attributes...)
	}
}
