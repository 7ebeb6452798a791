package login

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/crypto/ssh"
	"golang.org/x/time/rate"

	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/termination"
	"sttcp/takeover/rawio"
)

const (
	// A client network (a client's address or network; see package clientnet) may try guessBurst wrong passwords at once, and then one
	// password every guessEvery.
	guessBurst = 10
	guessEvery = 3 * time.Second
	// guessRecheck is how often a delayed attempt checks whether its client network may guess again.
	guessRecheck = 100 * time.Millisecond

	// A login is idle when it has waited for its client for longer than idleAfter. Each client network may have maxIdlers idle
	// logins that keep connections to the servers open. By default, sshd begins to refuse connections at 10 unfinished logins
	// (MaxStartups).
	maxIdlers = 8
	idleAfter = time.Second

	// maxLoginBytes limits what a client may send before it has logged in. While an attempt waits for the servers, the library
	// would buffer 4 MiB.
	maxLoginBytes = 128 << 10
)

var (
	errLongLogin = errors.New("too much data before the login")
	errNoRoom    = errors.New("the client does not read during the key exchange")
	errRekey     = errors.New("a second key exchange before the login")
)

// preAuthConn limits the bytes and the CPU time that a client can consume before it has logged in.
type preAuthConn struct {
	net.Conn
	bulk      *rawio.Conn  // the same socket; it is used only after the login, because strangers must not hold its large buffers
	early     bytes.Buffer // what peekAlgorithms has read, and the SSH library has not
	client    termination.Client
	isFree    atomic.Bool // the login has ended
	hasSigned atomic.Bool
	hasKeys   atomic.Bool // the first key exchange is complete
	received  int

	hasSentVersion bool // peekAlgorithms has done that for the SSH library
}

func newPreAuthConn(client termination.Client) *preAuthConn {
	return &preAuthConn{Conn: client.Conn(), bulk: rawio.NewConn(client.Conn()), client: client}
}

func (c *preAuthConn) Read(b []byte) (int, error) {
	if c.isFree.Load() {
		return c.bulk.Read(b)
	}
	c.client.ReleaseProcessor()
	n, err := c.early.Read(b)
	if errors.Is(err, io.EOF) {
		c.early = bytes.Buffer{}
		n, err = c.Conn.Read(b)
	}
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
		return 0, err // if given the bytes, the SSH library would sign before checking the error
	}
	return n, nil
}

// Write fails instead of blocking during the key exchange, because a blocked handshake would keep its CPU permit (see
// termination.Client.TakeProcessor). The few kilobytes of a key exchange fill the socket's buffer only if the client has
// deliberately announced a tiny MSS.
func (c *preAuthConn) Write(b []byte) (n int, err error) {
	if c.isFree.Load() {
		return c.bulk.Write(b)
	}
	if c.hasKeys.Load() {
		return c.Conn.Write(b)
	}
	if c.hasSentVersion && string(b) == versionLine {
		return len(b), nil
	}
	raw, err := c.client.Conn().SyscallConn()
	if err != nil {
		return 0, err
	}
	err = raw.Write(func(fd uintptr) (isDone bool) {
		n, _ = rawio.Send(fd, b) // n is 0 after an error
		return true
	})
	if err == nil && n < len(b) {
		err = errNoRoom
	}
	return n, err
}

// limit wraps a host key so that it signs only once before the login, and a client cannot waste CPU time with repeated key
// exchanges. sshd refuses a second key exchange too.
func (c *preAuthConn) limit(key ssh.Signer) ssh.Signer {
	if chooser, canChoose := key.(ssh.MultiAlgorithmSigner); canChoose {
		return limitedKey{chooser, c}
	}
	return key
}

// keyExchangeLimiter is the connection's source of randomness. It keeps a client from forcing a second Diffie-Hellman
// computation before the login. limitedKey alone would act too late, because that computation precedes the signature and is
// more expensive. keyExchangeLimiter recognises a Diffie-Hellman secret by its size: no other read is as large.
type keyExchangeLimiter struct{ conn *preAuthConn }

func (l keyExchangeLimiter) Read(b []byte) (int, error) {
	const shortestSecret = 128
	if len(b) >= shortestSecret && l.conn.hasSigned.Load() && !l.conn.isFree.Load() {
		return 0, errRekey
	}
	return rand.Read(b)
}

type limitedKey struct {
	ssh.MultiAlgorithmSigner
	conn *preAuthConn
}

func (k limitedKey) Sign(random io.Reader, data []byte) (*ssh.Signature, error) {
	return k.SignWithAlgorithm(random, data, "") // "" selects the algorithm named after the key's type
}

func (k limitedKey) SignWithAlgorithm(random io.Reader, data []byte, algorithm string) (*ssh.Signature, error) {
	if k.conn.hasSigned.Swap(true) && !k.conn.isFree.Load() {
		return nil, errRekey
	}
	return k.MultiAlgorithmSigner.SignWithAlgorithm(random, data, algorithm)
}

// passwordLimiter rate-limits wrong passwords for each client network (a client's address or network). It only delays attempts
// and never refuses them, so a user who shares an address with an attacker can still log in.
type passwordLimiter struct {
	now     func() time.Time
	mu      sync.Mutex
	guesses map[clientnet.ID]*rate.Limiter
	sweptAt time.Time
}

// take waits until a client network may try a secret. It returns false if ctx ends first.
func (l *passwordLimiter) take(ctx context.Context, from clientnet.ID) bool {
	for !l.tryTake(from) {
		select {
		case <-time.After(guessRecheck):
		case <-ctx.Done():
			return false
		}
	}
	return true
}

func (l *passwordLimiter) tryTake(from clientnet.ID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := l.now()
	if now.Sub(l.sweptAt) > guessBurst*guessEvery { // forget the client networks that have regained all their guesses
		maps.DeleteFunc(l.guesses, func(_ clientnet.ID, left *rate.Limiter) bool { return left.TokensAt(now) >= guessBurst })
		l.sweptAt = now
	}
	if l.guesses[from] == nil {
		l.guesses[from] = rate.NewLimiter(rate.Every(guessEvery), guessBurst)
	}
	return l.guesses[from].AllowN(now, 1)
}

// refund undoes a call of take.
func (l *passwordLimiter) refund(to clientnet.ID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if left := l.guesses[to]; left != nil {
		left.AllowN(l.now(), -1) // a Reservation cannot be cancelled after its time
	}
}

// pendingLogins limits the logins that are waiting for their clients. Otherwise such logins could use up the servers'
// MaxStartups and lock out all other clients.
type pendingLogins struct {
	after   time.Duration
	mu      sync.Mutex                       // also held during giveWay
	waiting map[clientnet.ID][]*pendingLogin // oldest first; no list is empty
}

// pendingLogin is a login that is waiting for its client.
type pendingLogin struct {
	since   time.Time
	giveWay func() // closes its legs; nil once it is no longer waiting
}

// watch counts a login as idle once it has waited for l.after. If its client network already has maxIdlers idle logins, watch
// calls giveWay instead. After stop has returned, the login is no longer counted, and giveWay does not run. stop is idempotent.
func (l *pendingLogins) watch(from clientnet.ID, giveWay func()) (stop func()) {
	login := &pendingLogin{since: time.Now(), giveWay: giveWay}
	timer := time.AfterFunc(l.after, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		switch {
		case login.giveWay == nil:
		case len(l.waiting[from]) < maxIdlers:
			l.waiting[from] = append(l.waiting[from], login)
		default:
			login.giveWay()
		}
	})
	return func() {
		timer.Stop()
		l.mu.Lock()
		defer l.mu.Unlock()
		l.remove(from, login)
	}
}

// makeRoom closes the server connections of one idle login, if any exists: the oldest login of the client network that has the
// most.
func (l *pendingLogins) makeRoom() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.waiting) == 0 {
		return
	}
	worst := slices.MaxFunc(slices.Collect(maps.Keys(l.waiting)), func(a, b clientnet.ID) int {
		ofA, ofB := l.waiting[a], l.waiting[b]
		return cmp.Or(cmp.Compare(len(ofA), len(ofB)), ofB[0].since.Compare(ofA[0].since))
	})
	oldest := l.waiting[worst][0]
	oldest.giveWay()
	l.remove(worst, oldest)
}

func (l *pendingLogins) remove(from clientnet.ID, login *pendingLogin) {
	login.giveWay = nil
	l.waiting[from] = slices.DeleteFunc(l.waiting[from], func(other *pendingLogin) bool { return other == login })
	if len(l.waiting[from]) == 0 {
		delete(l.waiting, from)
	}
}
