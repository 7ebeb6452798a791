package grayfailures

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
	"sttcp/e2e/harness/rig/webapp"
	"sttcp/proxy/support/wait"
)

const (
	pace      = 500 * time.Millisecond // between two requests of a regular client
	patience  = 12 * time.Second       // a client's timeout; no row delays a response for so long
	maxDelay  = 5 * time.Second        // a client that is further behind its timetable omits requests
	aftermath = 4 * time.Second        // how long the clients go on after a disturbance
	// minRun is the shortest timetable. Rule 3 judges a rate, and must not depend on one or two requests of each client.
	minRun = 30 * pace
)

// outcome is how a request has ended: with success, or with a kind of error.
type outcome string

const (
	success     outcome = "ok"
	unavailable outcome = "status 503"
	timeout     outcome = "timeout"
	unreachable outcome = "unreachable"
	// A refusal, a reset and a FIN are the same kind, because HAProxy accepts and closes where the gateway refuses.
	closed     outcome = "closed without a response"
	cutShort   outcome = "closed within a response"
	wrongBytes outcome = "wrong bytes" // content.ErrWrong, or bytes that are no HTTP or TLS
)

var (
	errUnavailable = errors.New("status 503")
	errBody        = errors.New("read the body")
)

func outcomeOf(err error) outcome {
	switch {
	case err == nil:
		return success
	case errors.Is(err, errUnavailable):
		return unavailable
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded):
		return timeout
	case errors.Is(err, unix.EHOSTUNREACH):
		return unreachable
	case errors.Is(err, errBody):
		return cutShort
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return closed
	case errors.Is(err, unix.ECONNREFUSED), errors.Is(err, unix.ECONNRESET), errors.Is(err, unix.EPIPE):
		return closed
	}
	return wrongBytes
}

// clientGroup is the clients of a service on a side. A client survives each error but wrong bytes, which fail the test.
type clientGroup struct {
	side     *side
	service  service
	regulars []*rig.Client
	browsers []*keepAliveClient // of the regular clients that keep their connections
	lastID   atomic.Int64       // each request has a number of its own

	mu       sync.Mutex
	outcomes map[outcome]int
}

// keptMethods has the method of each regular client that keeps its connection. The clients connect in this order, so round
// robin gives each server two readers and a writer.
var keptMethods = []string{"GET", "GET", "GET", "GET", "POST", "POST"}

// connectClients opens the connections that the regular clients keep.
func (s *side) connectClients() error {
	s.crowds = map[service]*clientGroup{}
	for _, svc := range services {
		c := &clientGroup{side: s, service: svc, outcomes: map[outcome]int{}}
		s.crowds[svc] = c
		for _, method := range keptMethods {
			b := &keepAliveClient{clientGroup: c, patience: patience}
			if err := b.request(method, ""); err != nil {
				return fmt.Errorf("first request to %s at %v: %w", svc.name, s.address, err)
			}
			c.browsers = append(c.browsers, b)
		}
	}
	return nil
}

// startClients starts the clients that keep their connections, and a client that connects for each request. It returns when
// all have got responses.
func (s *side) startClients(times *sendSchedule) error {
	return s.eachCrowd(func(c *clientGroup) error {
		c.regulars = []*rig.Client{times.follow(s.ctx, func() error { return c.visit("GET", "", patience) })}
		for i, b := range c.browsers {
			c.regulars = append(c.regulars, times.follow(s.ctx, func() error { return c.count(b.request(keptMethods[i], "")) }))
		}
		return concurrently(c.regulars, func(client *rig.Client) error { return client.Reach(s.ctx, 2) })
	})
}

// waitForClients waits until the regular clients have reached the end of their timetable.
func (s *side) waitForClients() error {
	return s.eachCrowd(func(c *clientGroup) error {
		if err := concurrently(c.regulars, func(client *rig.Client) error { return client.End(s.ctx) }); err != nil {
			return err
		}
		for _, b := range c.browsers {
			b.close()
		}
		return nil
	})
}

func (s *side) eachCrowd(f func(*clientGroup) error) error {
	return concurrently(services, func(svc service) error { return f(s.crowds[svc]) })
}

// sendSchedule says when the regular clients of both sides send. A client catches up after a short pause. So both sides get
// exactly as many responses, also on a busy machine, unless requests fail or a pause is longer than maxDelay.
type sendSchedule struct {
	begin time.Time
	end   atomic.Pointer[time.Time] // nil while the disturbance lasts
}

func (s *sendSchedule) endAfter(d time.Duration) {
	end := time.Now().Add(d)
	s.end.Store(&end)
}

func (s *sendSchedule) includes(due time.Time) bool {
	end := s.end.Load()
	return end == nil || due.Before(*end)
}

// follow starts a client that follows the timetable.
func (s *sendSchedule) follow(ctx context.Context, request func() error) *rig.Client {
	return rig.StartClient(func(p *rig.Progress) error {
		for due := s.begin; s.includes(due); due = due.Add(pace) {
			if err := ctx.Err(); err != nil {
				return err
			}
			if time.Since(due) > maxDelay {
				continue
			}
			p.Think(max(0, time.Until(due)))
			if err := request(); err != nil {
				return err
			}
			p.Add(1)
		}
		return nil
	})
}

// visit sends a request on a connection of its own, and counts the outcome.
func (c *clientGroup) visit(method, query string, patience time.Duration) error {
	b := &keepAliveClient{clientGroup: c, patience: patience}
	defer b.close()
	return c.count(b.request(method, query))
}

// arrive lets visitors arrive at an interval, without regard to the responses. It returns when the last visitor has left.
func (c *clientGroup) arrive(visitors int, interval time.Duration, method, query string) error {
	var delays []time.Duration
	for i := range visitors {
		delays = append(delays, time.Duration(i)*interval)
	}
	return concurrently(delays, func(delay time.Duration) error {
		wait.Sleep(c.side.ctx, delay)
		return c.visit(method, query, 2*patience) // these visitors expect slow responses
	})
}

// count counts the result of a request. It returns an error only for wrong bytes.
func (c *clientGroup) count(result error) error {
	kind := outcomeOf(result)
	if kind == wrongBytes {
		return fmt.Errorf("%s at %v: %w", c.service.name, c.side.address, result)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.outcomes[kind]++
	return nil
}

// keepAliveClient keeps a connection until a request fails, and then connects again. It never retries a request.
type keepAliveClient struct {
	*clientGroup
	patience time.Duration
	conn     *rig.Conn // nil without a connection
}

// request sends a request to a webapp.Pool, and checks the response.
func (c *keepAliveClient) request(method, query string) (err error) {
	defer func() {
		if err != nil {
			c.close()
		}
	}()
	if err := c.connect(time.Now().Add(c.patience)); err != nil {
		return err
	}
	if c.side.hasMask && c.service.legs == 2 {
		query += "&tag=random"
	}
	id := c.lastID.Add(1)
	if err := c.conn.Send("%s /?id=%d&%s HTTP/1.1\r\nHost: web\r\n\r", method, id, query); err != nil {
		return err
	}
	response, err := http.ReadResponse(c.conn.Reader, nil)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	return check(response, webapp.Receipt(id))
}

func check(response *http.Response, want content.Content) error {
	if response.StatusCode == http.StatusServiceUnavailable {
		return errUnavailable
	}
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%w status: %s", content.ErrWrong, response.Status)
	}
	size, err := io.Copy(want.Checker(), response.Body)
	switch {
	case errors.Is(err, content.ErrWrong):
		return err
	case err != nil:
		return fmt.Errorf("%w: %w", errBody, err)
	case size < want.Size:
		return fmt.Errorf("%w end of the body after %d bytes", content.ErrWrong, size)
	}
	return nil
}

// connect makes sure that the browser has a connection, and sets the connection's deadline.
func (c *keepAliveClient) connect(deadline time.Time) (err error) {
	if c.conn != nil {
		return c.conn.SetDeadline(deadline)
	}
	ctx, cancel := context.WithDeadline(c.side.ctx, deadline)
	defer cancel()
	c.conn, err = rig.Dial(ctx, c.side.scene.Lab.Host("client"), netip.AddrPortFrom(c.side.address, uint16(c.service.port)))
	if err != nil {
		return err
	}
	if err := c.conn.SetDeadline(deadline); err != nil {
		return err
	}
	if c.service == withTLS {
		return c.conn.Encrypt(c.side.site)
	}
	return nil
}

func (c *keepAliveClient) close() {
	if c.conn != nil {
		_ = c.conn.Close() // the outcome is known already
		c.conn = nil
	}
}
