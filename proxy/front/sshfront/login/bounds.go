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

	"sttcp/proxy/front"
	"sttcp/proxy/origin"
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

var (
	errLongLogin = errors.New("too much data before the login")
	errNoRoom    = errors.New("the client does not read during the key exchange")
	errRekey     = errors.New("a second key exchange before the login")
)

// strangerConn bounds what a client can cost before its login: bytes, and time for key exchanges.
type strangerConn struct {
	net.Conn
	client    front.Client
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
		return 0, err // with the bytes, the library would sign before it looks at the error
	}
	return n, nil
}

// Write does not wait during the key exchange, because the client may hold a processor. Its few kilobytes fill the socket's buffer only
// if the client has announced a tiny MSS for that purpose.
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

// limit returns a host key that signs only once before the login. sshd refuses a second key exchange too.
func (c *strangerConn) limit(key ssh.Signer) ssh.Signer {
	if chooser, canChoose := key.(ssh.MultiAlgorithmSigner); canChoose {
		return limitedKey{chooser, c}
	}
	return key
}

// limitedRandom is the connection's source of randomness. It refuses a second secret of Diffie-Hellman before the login, which comes before
// the signature and costs more. Nothing else needs so many bytes at once.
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

// guesses slows down origins that try wrong secrets. It delays attempts and refuses none, so a user who shares an
// address with an attacker can still log in.
type guesses struct {
	now     func() time.Time
	mu      sync.Mutex
	paidAt  map[origin.ID]time.Time // when the origin has all its guesses again
	sweptAt time.Time
}

// take waits until an origin may try a secret. It returns false if ctx ends first.
func (g *guesses) take(ctx context.Context, from origin.ID) bool {
	for !g.tryTake(from) {
		select {
		case <-time.After(guessRecheck):
		case <-ctx.Done():
			return false
		}
	}
	return true
}

func (g *guesses) tryTake(from origin.ID) bool {
	const maxDebt = guessBurst * guessEvery
	g.mu.Lock()
	defer g.mu.Unlock()
	now := g.now()
	if now.Sub(g.sweptAt) > maxDebt { // so the map has only the origins of the last minute
		maps.DeleteFunc(g.paidAt, func(_ origin.ID, paidAt time.Time) bool { return paidAt.Before(now) })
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
func (g *guesses) refund(to origin.ID) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if paidAt, hasDebt := g.paidAt[to]; hasDebt {
		g.paidAt[to] = paidAt.Add(-guessEvery)
	}
}

// idlers keeps logins that wait for their clients from filling the servers' room for unfinished logins.
type idlers struct {
	after   time.Duration
	mu      sync.Mutex             // also held during giveWay
	waiting map[origin.ID][]*idler // oldest first; no list is empty
}

// idler is a login that waits for its client.
type idler struct {
	since   time.Time
	giveWay func() // closes its legs; nil when it waits no longer
}

// watch counts a login as idle when it has waited for a while, or calls giveWay if its origin has enough idle ones.
// When stop has returned, the login is not counted, and giveWay does not run. stop may be called repeatedly.
func (i *idlers) watch(from origin.ID, giveWay func()) (stop func()) {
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

// makeRoom makes the oldest idle login of the origin with the most give way, if there is one.
func (i *idlers) makeRoom() {
	i.mu.Lock()
	defer i.mu.Unlock()
	if len(i.waiting) == 0 {
		return
	}
	worst := slices.MaxFunc(slices.Collect(maps.Keys(i.waiting)), func(a, b origin.ID) int {
		ofA, ofB := i.waiting[a], i.waiting[b]
		return cmp.Or(cmp.Compare(len(ofA), len(ofB)), ofB[0].since.Compare(ofA[0].since))
	})
	oldest := i.waiting[worst][0]
	oldest.giveWay()
	i.remove(worst, oldest)
}

func (i *idlers) remove(from origin.ID, login *idler) {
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
