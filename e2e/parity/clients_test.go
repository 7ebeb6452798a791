package parity

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/rig"
)

// kind is a kind of client.
type kind struct {
	name string
	// session connects, and sends requests until the client's end or a failure.
	session func(ctx context.Context, u *user) error
	// differs means that the servers can respond differently, so that a connection may end with its server.
	differs bool
}

// user is one client. After a failure it connects again, as users do.
type user struct {
	*rig.Progress
	place  *fixture
	way    way
	victim string // the server to which a direct client connects
	second string // the server to which a direct client moves after a failure, if any
	kind   kind
	name   string        // first word of its requests
	late   time.Duration // delay of its start
	end    time.Time     // time when it stops

	asked  int // requests so far
	number int // last result of count
	random *rand.Rand
	outcome
}

// work runs one session after another.
func (u *user) work(ctx context.Context) {
	const pause = 100 * time.Millisecond
	time.Sleep(u.late)
	u.Progress = rig.NewProgress()
	for again := true; again; again = time.Now().Before(u.end) {
		if err := u.kind.session(ctx, u); err != nil {
			u.fail(err)
			if u.second != "" {
				u.victim, u.second = u.second, u.victim
			}
			time.Sleep(pause)
			continue
		}
		u.Think(pause)
	}
	u.served = int(u.Value())
	u.stall = max(u.stall, u.Stall(time.Time{}))
}

func (u *user) fail(err error) {
	waited := u.Waited()
	if errors.Is(err, os.ErrDeadlineExceeded) && waited < tolerance {
		return // no failure: the client's time was over, and it had waited only for a short time
	}
	u.stall = max(u.stall, waited)
	if op := new(net.OpError); errors.As(err, &op) && op.Op == "dial" && u.place.away.Load() {
		return // a direct client gets EHOSTUNREACH, the gateway's client a refusal
	}
	if errors.Is(err, unix.EHOSTUNREACH) && !u.promised {
		return // no failure: the client's own cable is unplugged
	}
	u.failures++
	err = fmt.Errorf("%s at %s: %w", u.name, time.Now().Format("15:04:05.000"), err)
	if u.first == nil {
		u.first = err
	}
	if u.wrong == nil && errors.Is(err, errWrong) {
		u.wrong = err
	}
}

// newID returns the name of the next request.
func (u *user) newID() string {
	u.asked++
	return fmt.Sprintf("%s-%d", u.name, u.asked)
}

// keepAlive finds a dead peer after 20 seconds.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second, Count: 19}

// dial connects the client to the servers. The connection has a deadline shortly after the client's end.
func (u *user) dial(ctx context.Context, port int) (*rig.Conn, error) {
	c, err := u.place.dial(ctx, u.place.host(u.way, u.victim), port)
	if err != nil {
		return nil, err
	}
	return c, c.SetDeadline(u.end.Add(grace))
}

// overTCP returns a session that uses one connection.
func overTCP(port int, use func(u *user, c *rig.Conn) error) func(context.Context, *user) error {
	return func(ctx context.Context, u *user) error {
		c, err := u.dial(ctx, port)
		if err != nil {
			return err
		}
		defer func() { _ = c.Close() }()
		if err := c.SetKeepAliveConfig(keepAlive); err != nil {
			return err
		}
		return use(u, c)
	}
}
