package stateful

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// sharers are clients that increment one counter.
type sharers struct {
	*world.World
	vip     netip.Addr
	clients []*rig.Client
	numbers sync.Map // that clients have got
}

func startSerialized(t *testing.T, service rig.Service) *sharers {
	w := world.New(t, lab.Options{})
	w.Serve(rig.StartRedis)
	service.Name = "db"
	service.Extra += "\nstateful: true\nserialize: true"
	w.MustStart(rig.Config{Services: []rig.Service{service}})
	return &sharers{World: w, vip: world.VIP(service.IPv6)}
}

func (s *sharers) dialRedis() *rig.Conn { return s.Dial(s.vip, 6379) }

// add starts a client. It fails if another client has got the same number.
func (s *sharers) add(increment func() (string, error)) {
	s.clients = append(s.clients, rig.Repeat(0, func() error {
		number, err := increment()
		if _, isTaken := s.numbers.LoadOrStore(number, true); err == nil && isTaken {
			return fmt.Errorf("two clients have got %q", number)
		}
		return err
	}))
}

// addRedis starts clients that send some commands and an INCR at once.
func (s *sharers) addRedis(clients int, commands ...string) {
	for range clients {
		c := s.dialRedis()
		s.add(func() (reply string, err error) {
			err = c.Send("%s\nINCR counter", strings.Join(commands, "\n"))
			for i := 0; i <= len(commands) && err == nil; i++ {
				reply, err = world.ReadReply(c)
			}
			return reply, err
		})
	}
}

// goOn waits until each client has got further numbers.
func (s *sharers) goOn() {
	s.Helper()
	for _, c := range s.clients {
		s.Must(c.Reach(s.Ctx, c.Value()+30))
	}
}

// outlast causes faults that must not cost the backup. At last it kills the primary, which no client may notice.
func (s *sharers) outlast() {
	s.goOn()
	s.Must(rig.Paused.For(s.Ctx, &s.Scene, s.Lab.Host("s2"), 1500*time.Millisecond))
	s.goOn()
	s.Cause(rig.Reloaded, s.Gateway.Host)
	s.goOn()
	s.Must(rig.DaemonKilled.For(s.Ctx, &s.Scene, s.Gateway.Host, time.Second))
	s.goOn()
	s.WaitStates("s1 up, s2 up")
	if turns := s.Service("db").Turns; turns.Waits == 0 || turns.WaitSeconds == 0 {
		s.Errorf("the waits are not counted: %+v", turns)
	}
	s.Cause(rig.Killed, s.PrimaryHost())
	s.goOn()
	s.End(s.clients...)
}

func TestSerializedCounter(t *testing.T) {
	s := startSerialized(t, rig.Service{Ports: "6379", Extra: "protocol: redis\nserialize_timeout: 1s"})
	s.addRedis(4)
	s.addRedis(2, "INCR counter", "INCR counter")
	s.outlast()
}

// TestSerializedBacklog pauses the daemon, while the token's holder goes on. The daemon must not end that client's turn because
// of an old response among the events that it has yet to read.
func TestSerializedBacklog(t *testing.T) {
	s := startSerialized(t, rig.Service{Ports: "6379", Extra: "protocol: redis\nserialize_timeout: 1s"})
	s.addRedis(4)
	for range labtest.Size(3, 6, 12) {
		s.goOn()
		s.Must(rig.Paused.For(s.Ctx, &s.Scene, s.Gateway.Host, 1500*time.Millisecond))
		s.goOn()
		if got := s.Service("db").Turns.Timeouts; got > 0 {
			s.Fatalf("%d turns have timed out", got)
		}
	}
	s.End(s.clients...)
	s.WaitStates("s1 up, s2 up")
}

// TestSerializedNuisances lets clients share a counter beside clients whose requests never end. Only the request that blocks may
// wait for the timeout.
func TestSerializedNuisances(t *testing.T) {
	s := startSerialized(t, rig.Service{Ports: "6379", IPv6: true, Extra: "protocol: redis\nserialize_timeout: 3s"})
	s.addRedis(2)
	s.addRedis(2, world.RESP("SET", "large", strings.Repeat("x", 300_000)))
	s.goOn()
	half := s.dialRedis()
	s.Must(half.Send("*2\r\n$4\r\nECHO\r\n$9999999\r"))
	s.clients = append(s.clients, rig.Repeat(time.Millisecond, func() error { return half.Send("x") }))
	s.Must(s.dialRedis().Send("GET large")) // and does not read
	s.goOn()
	s.Must(s.dialRedis().Send("BRPOP nothing 0"))
	s.goOn()
	s.End(s.clients...)
	s.WaitStates("s1 up, s2 up")
	if got := s.Service("db").Turns.Timeouts; got != 1 {
		t.Errorf("%d turns have timed out, want 1", got)
	}
}

// TestSerializedWithoutDaemon lets two clients alternate while the data plane alone moves the token.
func TestSerializedWithoutDaemon(t *testing.T) {
	t.Parallel()
	s := startSerialized(t, rig.Service{Ports: "6379", Extra: "protocol: redis"})
	clients := []*rig.Conn{s.dialRedis(), s.dialRedis()}
	// A new stateful service holds its requests until the daemon has stored that the service is in use.
	s.Must(world.AskRedis(clients[1], "1", "INCR", "warm-up"))
	s.Cause(rig.DaemonKilled, s.Gateway.Host)
	for n := range 10 {
		s.Must(world.AskRedis(clients[n%2], fmt.Sprint(n+1), "INCR", "counter"))
	}
}

// TestUnserializedCounter is the control: the same clients lose the backup without the key, and the status advises the key.
func TestUnserializedCounter(t *testing.T) {
	s := &sharers{World: world.New(t, lab.Options{}), vip: lab.VIP4}
	s.Serve(rig.StartRedis)
	s.MustStart(rig.Config{Services: []rig.Service{{Name: "db", Ports: "6379", Extra: "stateful: true\nprotocol: redis"}}})
	s.addRedis(8)
	s.WaitStates("s1 up, s2 diverged")
	s.WantOutput(s.Service("db").Help, "serialize: true")
	s.End(s.clients...)
}

// TestSerializedThaw ends a freeze that has held several requests. While the backup pauses, only the first request may pass.
func TestSerializedThaw(t *testing.T) {
	t.Parallel()
	s := startSerialized(t, rig.Service{Ports: "6379", Extra: "protocol: redis"})
	s.addRedis(4)
	s.goOn()
	counter := func() int {
		n, err := strconv.Atoi(strings.TrimSpace(s.RedisCLI("s1", "GET", "counter")))
		s.Must(err)
		return n
	}
	s.Operate("service", "freeze", "db")
	before := counter()
	resume := s.Cause(rig.Paused, s.Lab.Host("s2"))
	s.Operate("service", "thaw", "db")
	labtest.WaitFor(t, func() bool { return counter() > before })
	if passed := counter() - before; passed != 1 {
		t.Errorf("%d requests have passed at once", passed)
	}
	resume()
	s.goOn()
	s.End(s.clients...)
	s.WaitStates("s1 up, s2 up")
}
