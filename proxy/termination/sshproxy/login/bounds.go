package login

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/unix"

	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/termination"
)

const (
	// An origin (a client's address or network, see package clientnet) may try guessBurst wrong passwords at once, and then one
	// password every guessEvery.
	guessBurst = 10
	guessEvery = 3 * time.Second
	// guessRecheck is how often a delayed attempt checks whether its origin may guess again.
	guessRecheck = 100 * time.Millisecond

	// A login is idle when it has waited for its client for idleAfter. Each origin may have maxIdlers idle logins that keep
	// connections to the servers open. By default, sshd begins to refuse connections at 10 unfinished logins (MaxStartups).
	maxIdlers = 8
	idleAfter = time.Second

	// maxLoginBytes bounds what a client may send before it has logged in. While an attempt waits for the servers, the
	// library would store 4 MiB.
	maxLoginBytes = 128 << 10

	warnEvery = time.Minute
)

var (
	errLongLogin = errors.New("too much data before the login")
	errNoRoom    = errors.New("the client does not read during the key exchange")
	errRekey     = errors.New("a second key exchange before the login")
)

// strangerConn limits the bytes and the CPU time that a client can consume before it has logged in.
type strangerConn struct {
	net.Conn
	client    termination.Client
	isFree    atomic.Bool // the login has ended
	hasSigned atomic.Bool
	hasKeys   atomic.Bool // the first key exchange is complete
	received  int
}

func (c *strangerConn) Read(b []byte) (int, error) {
	if c.isFree.Load() {
		return c.Conn.Read(b)
	}
	c.client.ReleaseProcessor()
	n, err := c.Conn.Read(b)
	c.received += n
	isInVersion := len(b) == 1 // the library reads that line byte by byte
	switch {
	case err != nil, c.isFree.Load():
		return n, err
	case c.received > maxLoginBytes:
		return 0, errLongLogin
	case isInVersion:
		return n, nil
	}
	if err := c.client.TakeProcessor(); err != nil {
		return 0, err // given the bytes, the SSH library would sign before it checks the error
	}
	return n, nil
}

// Write fails instead of blocking during the key exchange, because a blocked handshake would keep its CPU permit (see
// termination.Client.TakeProcessor). The few kilobytes of a key exchange fill the socket's buffer only if the client has
// deliberately announced a tiny MSS.
func (c *strangerConn) Write(b []byte) (n int, err error) {
	if c.hasKeys.Load() {
		return c.Conn.Write(b)
	}
	raw, err := c.client.Conn().SyscallConn()
	if err != nil {
		return 0, err
	}
	err = raw.Write(func(fd uintptr) (isDone bool) {
		n, _ = unix.SendmsgN(int(fd), b, nil, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL) // n is 0 after an error
		return true
	})
	if err == nil && n < len(b) {
		err = errNoRoom
	}
	return n, err
}

// limit wraps a host key so that it signs only once before the login, and a client cannot waste CPU time with repeated key
// exchanges. sshd refuses a second key exchange too.
func (c *strangerConn) limit(key ssh.Signer) ssh.Signer {
	if chooser, canChoose := key.(ssh.MultiAlgorithmSigner); canChoose {
		return limitedKey{chooser, c}
	}
	return key
}

// limitedRandom is the connection's source of randomness. It keeps a client from forcing a second Diffie-Hellman computation
// before the login. limitedKey alone would act too late, because that computation precedes the signature, and costs more.
// limitedRandom recognises a Diffie-Hellman secret by its size: no other read is as large.
type limitedRandom struct{ conn *strangerConn }

func (r limitedRandom) Read(b []byte) (int, error) {
	const shortestSecret = 128
	if len(b) >= shortestSecret && r.conn.hasSigned.Load() && !r.conn.isFree.Load() {
		return 0, errRekey
	}
	return rand.Read(b)
}

type limitedKey struct {
	ssh.MultiAlgorithmSigner
	conn *strangerConn
}

func (k limitedKey) Sign(random io.Reader, data []byte) (*ssh.Signature, error) {
	return k.SignWithAlgorithm(random, data, k.Algorithms()[0]) // the library calls this only for a key with one algorithm
}

func (k limitedKey) SignWithAlgorithm(random io.Reader, data []byte, algorithm string) (*ssh.Signature, error) {
	if k.conn.hasSigned.Swap(true) && !k.conn.isFree.Load() {
		return nil, errRekey
	}
	return k.MultiAlgorithmSigner.SignWithAlgorithm(random, data, algorithm)
}

// guesses rate-limits wrong passwords for each origin (a client's address or network). It only delays attempts and never
// refuses them, so a user who shares an address with an attacker can still log in.
type guesses struct {
	now     func() time.Time
	mu      sync.Mutex
	paidAt  map[clientnet.ID]time.Time // when the origin has all its guesses again
	sweptAt time.Time
}

// take waits until an origin may try a secret. It returns false if ctx ends first.
func (g *guesses) take(ctx context.Context, from clientnet.ID) bool {
	for !g.tryTake(from) {
		select {
		case <-time.After(guessRecheck):
		case <-ctx.Done():
			return false
		}
	}
	return true
}

func (g *guesses) tryTake(from clientnet.ID) bool {
	const maxDebt = guessBurst * guessEvery
	g.mu.Lock()
	defer g.mu.Unlock()
	now := g.now()
	if now.Sub(g.sweptAt) > maxDebt { // so the map has only the origins of the last minute
		maps.DeleteFunc(g.paidAt, func(_ clientnet.ID, paidAt time.Time) bool { return paidAt.Before(now) })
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
func (g *guesses) refund(to clientnet.ID) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if paidAt, hasDebt := g.paidAt[to]; hasDebt {
		g.paidAt[to] = paidAt.Add(-guessEvery)
	}
}

// idlers limits the logins that are waiting for their clients. Otherwise such logins could use up the servers' MaxStartups,
// and lock out all other clients.
type idlers struct {
	after   time.Duration
	mu      sync.Mutex                // also held during giveWay
	waiting map[clientnet.ID][]*idler // oldest first; no list is empty
}

// idler is a login that waits for its client.
type idler struct {
	since   time.Time
	giveWay func() // closes its legs; nil when it waits no longer
}

// watch counts a login as idle once it has waited for i.after. If its origin already has maxIdlers idle logins, watch calls
// giveWay instead. After stop has returned, the login is no longer counted, and giveWay does not run. stop is idempotent.
func (i *idlers) watch(from clientnet.ID, giveWay func()) (stop func()) {
	login := &idler{since: time.Now(), giveWay: giveWay}
	timer := time.AfterFunc(i.after, func() {
		i.mu.Lock()
		defer i.mu.Unlock()
		switch {
		case login.giveWay == nil:
		case len(i.waiting[from]) < maxIdlers:
			i.waiting[from] = append(i.waiting[from], login)
		default:
			login.giveWay()
		}
	})
	return func() {
		timer.Stop()
		i.mu.Lock()
		defer i.mu.Unlock()
		i.remove(from, login)
	}
}

// makeRoom closes the server connections of one idle login, if any exists: the oldest login of the origin that has the most.
func (i *idlers) makeRoom() {
	i.mu.Lock()
	defer i.mu.Unlock()
	if len(i.waiting) == 0 {
		return
	}
	worst := slices.MaxFunc(slices.Collect(maps.Keys(i.waiting)), func(a, b clientnet.ID) int {
		ofA, ofB := i.waiting[a], i.waiting[b]
		return cmp.Or(cmp.Compare(len(ofA), len(ofB)), ofB[0].since.Compare(ofA[0].since))
	})
	oldest := i.waiting[worst][0]
	oldest.giveWay()
	i.remove(worst, oldest)
}

func (i *idlers) remove(from clientnet.ID, login *idler) {
	login.giveWay = nil
	i.waiting[from] = slices.DeleteFunc(i.waiting[from], func(other *idler) bool { return other == login })
	if len(i.waiting[from]) == 0 {
		delete(i.waiting, from)
	}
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
