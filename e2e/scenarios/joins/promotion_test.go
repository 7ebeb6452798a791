package joins

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// promotion has a Redis master on s1, its replica on s2, and clients that connect while no server is writable.
type promotion struct {
	*world.World
	results []chan error
}

func startPromotion(t *testing.T, keys string) *promotion {
	p := &promotion{World: world.New(t, lab.Options{}, "w1")}
	p.Serve(func(ctx context.Context, h *lab.Host) (*lab.Process, error) {
		return rig.StartRedisWith(ctx, h, "--repl-diskless-sync-delay", "0")
	})
	const replicated = `protocol: redis
legs: 1
health: {send: "INFO replication\r\nQUIT\r\n", expect: "role:master", interval: 500ms, timeout: 2s}
`
	p.MustStart(rig.Config{Services: []rig.Service{{Name: "db", Ports: "6379", Extra: replicated + keys}}})
	p.RedisCLI("s2", "REPLICAOF", p.Lab.Host("s1").Addr4().String(), "6379")
	p.awaitReply("s2", "master_link_status:up", "INFO", "replication")
	p.WaitStates("s1 up, s2 down")
	return p
}

func (p *promotion) awaitReply(host, want string, command ...string) {
	p.Helper()
	p.Until(want, func() error {
		if got := p.RedisCLI(host, command...); !strings.Contains(got, want) {
			return fmt.Errorf("the reply is %s", got)
		}
		return nil
	})
}

// startSentinel starts a Sentinel, which promotes the replica of a failed master only after the call of loseHope.
func (p *promotion) startSentinel() (loseHope func()) {
	h := p.Lab.Host("w1")
	const config = "port 6379\nsentinel monitor db %v 6379 1\nsentinel down-after-milliseconds db 3600000\n"
	p.Must(os.WriteFile(h.File("sentinel.conf"), fmt.Appendf(nil, config, p.Lab.Host("s1").Addr4()), 0o600))
	_, err := h.Start("sentinel", exec.Command("redis-server", h.File("sentinel.conf"), "--sentinel"))
	p.Must(err, h.WaitListen(p.Ctx, world.RedisPort))
	p.awaitReply("w1", "master-link-status\nok", "SENTINEL", "REPLICAS", "db")
	return func() { p.RedisCLI("w1", "SENTINEL", "SET", "db", "down-after-milliseconds", "2000") }
}

// connect starts a client that connects once, and writes.
func (p *promotion) connect() {
	result := make(chan error, 1)
	p.results = append(p.results, result)
	go func() {
		c, err := rig.Dial(p.Ctx, p.Lab.Host(world.ClientHost), netip.AddrPortFrom(lab.VIP4, world.RedisPort))
		if err == nil {
			defer c.Close()
			err = world.AskRedis(c, "OK", "SET", "key", "value")
		}
		result <- err
	}()
}

// awaitQueue waits until all clients are in the service's queue.
func (p *promotion) awaitQueue() {
	p.Helper()
	p.Until("the clients to wait", func() error {
		for i, result := range p.results {
			if len(result) > 0 {
				p.Fatalf("client %d has not waited: %v", i, <-result)
			}
		}
		if queued := p.Service("db").Queued; queued != len(p.results) {
			return fmt.Errorf("%d clients wait", queued)
		}
		return nil
	})
}

func (p *promotion) wantAllServed() {
	p.Helper()
	for _, result := range p.results {
		p.Must(<-result)
	}
}

// TestClientsWaitForSentinel connects a client before the health checks have noticed the master's failure, and another client
// afterwards.
func TestClientsWaitForSentinel(t *testing.T) {
	for _, fault := range []rig.Fault{rig.Killed, rig.PoweredOff} {
		t.Run(fault.Name, func(t *testing.T) {
			t.Parallel()
			p := startPromotion(t, "queue_timeout: 2m")
			loseHope := p.startSentinel()
			p.Cause(fault, p.Lab.Host("s1"))
			p.connect()
			p.WaitStates("s1 down, s2 down")
			p.connect()
			p.awaitQueue()
			loseHope()
			p.wantAllServed()
		})
	}
}

// TestClientsWaitForThaw connects a client while the former master still runs, and another client when it has become a replica.
func TestClientsWaitForThaw(t *testing.T) {
	t.Parallel()
	p := startPromotion(t, "queue_timeout: 2m")
	p.Operate("service", "freeze", "db")
	early := p.DialRedis()
	p.Must(early.Send("%s", world.RESP("SET", "key", "value")))
	p.RedisCLI("s1", "REPLICAOF", p.Lab.Host("s2").Addr4().String(), "6379")
	p.WaitStates("s1 down, s2 down")
	p.connect()
	p.awaitQueue()
	p.RedisCLI("s2", "REPLICAOF", "NO", "ONE")
	p.Operate("service", "thaw", "db")
	p.Must(world.WantLine(early, "+OK"))
	p.wantAllServed()
}

// TestNobodyPromotes checks that the wait ends after queue_timeout.
func TestNobodyPromotes(t *testing.T) {
	t.Parallel()
	p := startPromotion(t, "queue_timeout: 500ms")
	p.Cause(rig.Killed, p.Lab.Host("s1"))
	p.connect()
	if err := <-p.results[0]; !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("the client has got %v, want a refusal", err)
	}
}
