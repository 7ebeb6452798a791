package queue

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"sttcp/e2e/harness/fakeclock"
	"sttcp/takeover/clock"
)

// fixture is a queue with a clock. Its clients have numbers.
type fixture struct {
	*testing.T
	Queue
	now    time.Time
	limits Limits
	room   map[WantedServers]int
}

func newFixture(t *testing.T) *fixture {
	return &fixture{T: t, now: time.Unix(1e9, 0), limits: Limits{Length: 1000, Timeout: time.Minute}, room: map[WantedServers]int{}}
}

func client(n int) ClientTuple {
	return ClientTuple{From: netip.AddrPortFrom(netip.IPv6Loopback(), uint16(n))}
}

func (f *fixture) syn(clients ...int) {
	for _, n := range clients {
		f.Add(Waiter{Client: client(n), Since: clock.Of(f.now)})
	}
}

func (f *fixture) ack(n int, at WantedServers, payload int) {
	f.Add(Waiter{Client: client(n), Since: clock.Of(f.now), Servers: at, IsHalfOpen: true, Payload: payload})
}

// step lets some time pass, and returns the decisions with some room at any server.
func (f *fixture) step(after time.Duration, room int) []Decision {
	f.now = f.now.Add(after)
	f.room[AnyServer] = room
	return f.Step(f.now, f.limits, func(at WantedServers) int { return f.room[at] })
}

func (f *fixture) want(after time.Duration, room int, want string) {
	f.Helper()
	var got []string
	for _, d := range f.step(after, room) {
		got = append(got, fmt.Sprint(d.Client.From.Port(), map[Verdict]string{RefuseFull: ":full", RefuseTimeout: ":timeout"}[d.Verdict]))
	}
	if strings.Join(got, " ") != want {
		f.Fatalf("decisions %v, want [%s]", got, want)
	}
}

func TestOrder(t *testing.T) {
	s := newFixture(t)
	s.syn(1, 2, 3, 4, 2, 1)
	s.want(0, 0, "")
	s.want(0, 2, "1 2")
	s.syn(5)
	s.want(0, 2, "") // their handshakes are under way
	s.Forget(client(2))
	s.want(0, 2, "3")
	s.want(0, 4, "4 5")
	if !s.IsNeeded() {
		t.Error("a new client could take a place that is promised")
	}
	s.want(0, 5, "")
	if s.IsNeeded() {
		t.Error("new clients join the queue although there is room")
	}
}

func TestBoundAndTimeout(t *testing.T) {
	s := newFixture(t)
	s.limits = Limits{Length: 2, Timeout: 3 * time.Second}
	s.syn(1)
	s.want(time.Second, 0, "")
	s.syn(2, 3, 1)
	s.want(time.Second, 0, "3:full")
	s.want(time.Second, 0, "1:timeout")
	if s.Len() != 1 || len(s.Waiters()) != 1 {
		t.Errorf("the length is %d, and the waiters are %v", s.Len(), s.Waiters())
	}
	s.want(time.Second, 0, "2:timeout")
}

func TestLongestQueue(t *testing.T) {
	s := newFixture(t)
	s.limits.Length = 16384 // the largest maxqueue
	for n := range s.limits.Length + 1 {
		s.syn(n + 1)
	}
	s.want(0, 0, "16385:full")
	s.want(0, 2, "1 2")
}

func TestReturnedOfferKeepsItsPlace(t *testing.T) {
	s := newFixture(t)
	s.syn(1, 2)
	s.want(0, 1, "1")
	s.Return(Waiter{Client: client(1)}, s.now)
	s.want(0, 1, "") // the data plane sees no room, so an offer would come back at once
	s.want(pause, 1, "1")
	s.Return(Waiter{Client: client(1)}, s.now)
	s.Forget(client(9))
	s.want(0, 1, "1")
}

func TestHalfOpenWaiters(t *testing.T) {
	s := newFixture(t)
	a, b := WantedServers{1}, WantedServers{0, 2}
	s.syn(1, 2)
	s.ack(3, a, 10)
	s.ack(3, a, 0)
	s.ack(4, b, 0)
	s.room[b] = 1
	s.want(0, 2, "4 1") // nobody waits for the server of 3
	s.Forget(client(4))
	s.room[b] = 0
	s.ack(1, b, 0)
	s.room[a] = 1
	if got := s.step(0, 1); len(got) != 1 || got[0].Client != client(3) || got[0].Payload != 10 {
		t.Fatalf("decisions %v, want the packet of 3 that has its request", got)
	}
	s.Forget(client(3))
	s.room[b] = 1
	s.want(0, 1, "1")
}

func TestWaiterWithTwoLegsIsNotStarved(t *testing.T) {
	s := newFixture(t)
	s.ack(1, WantedServers{1, 2}, 0)
	s.syn(2)
	s.want(0, 1, "")
}

func TestForgedSYNs(t *testing.T) {
	s := newFixture(t)
	for n := range s.limits.Length {
		s.syn(n)
	}
	for rounds := 0; len(s.step(offerTimeout, 1)) > 0 && s.Len() > 0; rounds++ {
		if rounds > 10 {
			t.Fatalf("%d SYNs still wait", s.Len())
		}
	}
	if s.Len() > 0 || s.IsNeeded() {
		t.Errorf("%d SYNs wait, and the queue is needed: %v", s.Len(), s.IsNeeded())
	}
}

// A reload passes the waiters on as JSON.
func TestStepOfClockKeepsTimeout(t *testing.T) {
	for _, years := range fakeclock.Steps {
		s := newFixture(t)
		s.now = time.Now()
		encoded, _ := json.Marshal(Waiter{Client: client(1), Since: clock.Of(s.now)})
		var inherited Waiter
		if err := json.Unmarshal(fakeclock.StepWallClock(encoded, years), &inherited); err != nil {
			t.Fatal(err)
		}
		s.Add(inherited)
		s.want(s.limits.Timeout-time.Second, 0, "")
		s.want(time.Second, 0, "1:timeout")
	}
}
