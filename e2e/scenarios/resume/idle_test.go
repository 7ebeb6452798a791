package resume

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/webapp"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// This file tests the connections that are between two requests: H1, H2 and H9 of proxy/streams/join/resume.

// store has two webapp.Pool behind a service with `protocol: http`.
type store struct {
	*world.World
	config rig.Config
	lastID atomic.Int64
}

func startPool(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	return rig.StartPool(ctx, h, 80)
}

// newStore starts the servers, and a gateway or a cluster with these voters. service may have further keys.
func newStore(t *testing.T, service rig.Service, voters ...string) *store {
	t.Helper()
	service.Name = "svc"
	service.Ports = "80"
	service.Extra = "protocol: http\n" + service.Extra
	s := &store{World: world.New(t, lab.Options{}, "g2"), config: rig.Config{Services: []rig.Service{service}, Voters: voters}}
	s.Serve(startPool)
	s.MustStart(s.config)
	return s
}

// send sends a request, and returns its number. query has further keys, see webapp.Pool.
func (s *store) send(c *rig.Conn, method, query string) (id int64, err error) {
	id = s.lastID.Add(1)
	return id, c.Send("%s /?id=%d&%s HTTP/1.1\r\nHost: web\r\n\r", method, id, query)
}

func readReceipt(c *rig.Conn, id int64) error {
	response, err := http.ReadResponse(c.Reader, nil)
	if err != nil {
		return fmt.Errorf("read the response to request %d: %w", id, err)
	}
	return webapp.Receipt(id).Check(response.Body)
}

// executors waits until a request has begun, and returns the hosts at which it has.
func (s *store) executors(id int64) (hosts []string) {
	s.Helper()
	labtest.WaitFor(s, func() bool {
		for host, server := range s.Servers {
			hosts = append(hosts, slices.Repeat([]string{host}, strings.Count(server.Log(), fmt.Sprintf("?id=%d&", id)))...)
		}
		return len(hosts) > 0
	})
	return hosts
}

// order sends a POST, checks its response, and returns the only server that has executed it.
func (s *store) order(c *rig.Conn) (host string) {
	s.Helper()
	id, err := s.send(c, "POST", "")
	s.Must(err, readReceipt(c, id))
	hosts := s.executors(id)
	if len(hosts) > 1 {
		s.Errorf("a POST was executed at %v", hosts)
	}
	return hosts[0]
}

func (s *store) waitDetached(c *rig.Conn) {
	s.Helper()
	s.AwaitStatusOf(c, "the connection to have no leg", func(now status.Connection) bool { return len(now.Legs) == 0 })
}

// detachedClient returns a connection whose server has closed it after an order.
func (s *store) detachedClient() *rig.Conn {
	s.Helper()
	c := s.Dial(lab.VIP4, 80)
	server := s.Servers[s.order(c)]
	s.Until("the server to close the connection", func() error { return errors.Join(server.Signal(unix.SIGUSR1), s.HasLegs(c)) })
	return c
}

func (s *store) wantFIN(c *rig.Conn) {
	s.Helper()
	if _, err := c.Reader.Peek(1); !errors.Is(err, io.EOF) {
		s.Fatalf("the idle client gets %v, want a FIN", err)
	}
}

func TestIdleConnectionNeedsNoLeg(t *testing.T) {
	t.Parallel()
	for name, lose := range map[string]func(*store, string){
		"killed":  func(s *store, host string) { s.Cause(rig.Killed, s.Lab.Host(host)) },
		"cut off": func(s *store, host string) { s.Cause(rig.CutOff, s.Lab.Host(host)) },
		"drained": func(s *store, host string) { s.Operate("server", "drain", host) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newStore(t, rig.Service{})
			c := s.Dial(lab.VIP4, 80)
			prev := s.order(c)
			lose(s, prev)
			s.waitDetached(c)
			if joined := s.Service("svc").Joins.Joined; joined != 0 {
				t.Errorf("the idle connection has got %d legs", joined)
			}
			if s.order(c) == prev {
				t.Errorf("the next request has gone to %s again", prev)
			}
		})
	}
}

func TestDetachedConnection(t *testing.T) {
	t.Parallel()
	t.Run("outlives its daemon", func(t *testing.T) {
		t.Parallel()
		s := newStore(t, rig.Service{})
		c := s.detachedClient()
		s.Operate("reload")
		restart := s.Cause(rig.DaemonKilled, s.Gateway.Host)
		id, err := s.send(c, "POST", "")
		restart()
		s.Must(err, readReceipt(c, id))
	})
	t.Run("ends after its idle timeout", func(t *testing.T) {
		t.Parallel()
		s := newStore(t, rig.Service{})
		c := s.detachedClient()
		s.wantFIN(c)
		s.Must(c.Close())
		s.WaitNoConnections()
	})
	t.Run("outlives a switchover, and gets a FIN after a takeover", func(t *testing.T) {
		t.Parallel()
		s := newStore(t, rig.Service{}, "g1", "g2")
		s.FindActive()
		used, unused := s.Dial(lab.VIP4, 80), s.Dial(lab.VIP4, 80)
		for _, c := range []*rig.Conn{used, unused} {
			host := s.order(c)
			s.Operate("server", "drain", host)
			s.Operate("server", "ready", host)
		}
		s.Cause(rig.Switchover, s.Gateway.Host)
		s.FindActive()
		s.order(used)
		s.Cause(rig.PoweredOff, s.Gateway.Host)
		s.wantFIN(unused)
	})
}

// A server that returns or is added gets half of the kept-alive connections, and a reload without a change moves none.
func TestKeptAliveConnectionsAreShared(t *testing.T) {
	t.Parallel()
	for _, method := range []string{"roundrobin", "leastconn"} {
		t.Run(method, func(t *testing.T) {
			t.Parallel()
			s := newStore(t, rig.Service{Servers: []string{"s1"}, Extra: "balance: " + method})
			var pool []*rig.Conn
			for range 10 {
				pool = append(pool, s.Dial(lab.VIP4, 80))
			}
			round := func() (hosts string) {
				for _, c := range pool {
					hosts += s.order(c) + " "
				}
				return hosts
			}
			isShared := func() error {
				if hosts := round(); strings.Count(hosts, "s1") < 4 || strings.Count(hosts, "s2") < 4 {
					return fmt.Errorf("the requests go to %s", hosts)
				}
				return nil
			}
			round()
			s.config.Services[0].Servers = nil
			s.Reload(s.config)
			s.Until("the added server to get its share", isShared)
			s.Operate("server", "drain", "s1")
			round()
			s.Operate("server", "ready", "s1")
			s.Until("the returned server to get its share", isShared)
			before := round()
			s.Reload(s.config)
			if after := round(); after != before {
				t.Errorf("a reload has moved the connections from %s to %s", before, after)
			}
		})
	}
}

// Kept-alive clients outnumber the places at the servers. Each client is served, whether the others are idle or never rest.
func TestKeptAliveClientsAtMaxConn(t *testing.T) {
	t.Parallel()
	s := newStore(t, rig.Service{ServerKeys: map[string]string{"s1": "maxconn: 2", "s2": "maxconn: 2"}})
	var pool []*rig.Conn
	for range 10 {
		c := s.Dial(lab.VIP4, 80)
		s.order(c)
		pool = append(pool, c)
	}
	var busy []*rig.Client
	for _, c := range pool {
		busy = append(busy, rig.Repeat(0, func() error {
			id, err := s.send(c, "POST", "work=20ms")
			return errors.Join(err, readReceipt(c, id))
		}))
	}
	for _, client := range busy {
		s.Must(client.Reach(s.Ctx, 20))
	}
	s.order(s.Dial(lab.VIP4, 80))
	s.End(busy...)
}

// If the next request could not be served, or another client needs the place, a detached client gets its FIN long before its five
// minutes end.
func TestDetachedClientLearnsEarly(t *testing.T) {
	t.Parallel()
	for name, event := range map[string]func(s *store, other string){
		"all servers are drained": func(s *store, other string) { s.Operate("server", "drain", other, "--yes") },
		"the service is full":     func(s *store, _ string) { s.order(s.Dial(lab.VIP4, 80)) },
		"the gateway stops":       func(s *store, _ string) { s.Must(s.Gateway.Signal(unix.SIGTERM)) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newStore(t, rig.Service{Extra: "maxconn: 1"})
			c := s.Dial(lab.VIP4, 80)
			prev := s.order(c)
			s.Operate("server", "drain", prev)
			event(s, rig.OtherServer(prev))
			s.wantFIN(c)
		})
	}
}

// More requests wait during a freeze than the remaining server has places. They get their legs after the thaw, which does not wait for them.
func TestThawOpensNoLeg(t *testing.T) {
	t.Parallel()
	s := newStore(t, rig.Service{ServerKeys: map[string]string{"s1": "maxconn: 1", "s2": "maxconn: 1"}})
	waiting := map[*rig.Conn]int64{}
	for range 4 {
		c := s.Dial(lab.VIP4, 80)
		s.order(c)
		waiting[c] = 0
	}
	s.Operate("server", "drain", "s1")
	s.Operate("service", "freeze", "svc")
	for c := range waiting {
		id, err := s.send(c, "POST", "")
		s.Must(err)
		waiting[c] = id
	}
	s.Operate("service", "thaw", "svc")
	for c, id := range waiting {
		s.Must(readReceipt(c, id))
	}
}

// The idle timeout of detached connections (10 s) expires while the daemon is stopped. Their requests have come in time.
func TestRequestsWaitForLateDaemon(t *testing.T) {
	t.Parallel()
	const clients, idle, stop = 20, 4 * time.Second, 7 * time.Second
	s := newStore(t, rig.Service{})
	requests := map[*rig.Conn]int64{}
	for range clients {
		c := s.Dial(lab.VIP4, 80)
		s.order(c)
		requests[c] = 0
	}
	for c := range requests {
		s.Until("the servers to close the connections", func() error {
			return errors.Join(s.Servers["s1"].Signal(unix.SIGUSR1), s.Servers["s2"].Signal(unix.SIGUSR1), s.HasLegs(c))
		})
	}
	time.Sleep(idle)
	resume := s.Cause(rig.Paused, s.Gateway.Host)
	for c := range requests {
		id, err := s.send(c, "POST", "")
		s.Must(err)
		requests[c] = id
	}
	time.Sleep(stop)
	resume()
	for c, id := range requests {
		s.Must(readReceipt(c, id))
	}
}
