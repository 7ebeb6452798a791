package order

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/types/conn"
)

// The simulation has two servers with a counter, and clients that increment it. A server takes the requests that it has in any
// order. Requests get lost, and a server or the daemon pauses. Both servers must give each client the same numbers.
const (
	tick        = time.Millisecond
	ticks       = 3000
	longestStop = 400 * time.Millisecond // of a server, and until a retransmission; longer than any timeout but that for lag
)

var simulated = Timeouts{Response: 100 * time.Millisecond, Silence: 5 * time.Millisecond, Lag: 10 * time.Second}

// habit is the way in which a client increments the counter.
type habit int

const (
	single      habit = iota
	pipelined         // three requests at once
	unframed          // like single, without a session
	halfRequest       // never completes its request
	habits
)

type client struct {
	habit   habit
	passed  int              // requests that the gateway has forwarded
	arrives [2]time.Duration // when each server has the last of them
	replies [2][]int         // of each server
	waits   time.Duration    // since when its packet is queued; 0: it is not
}

func (c *client) answered() int { return min(len(c.replies[0]), len(c.replies[1])) }

func (c *client) activity() session.ServerActivity {
	switch {
	case c.habit == unframed:
		return session.Unframed
	case c.answered() < c.passed:
		return session.Executing
	}
	return session.Idle
}

type simulation struct {
	*rand.Rand
	now      time.Duration
	queue    Queue
	holder   TokenHolder
	clients  []*client
	counters [2]int
	wakes    [3]time.Duration   // when each server and the daemon go on
	stalled  time.Duration      // sum of the delays that no client has caused
	distort  func(*TokenHolder) // changes what the queue learns
}

// stall returns when something happens that is late once in so many times.
func (s *simulation) stall(onceIn int, longest time.Duration) time.Duration {
	if s.IntN(onceIn) > 0 {
		return s.now
	}
	delay := time.Duration(s.Int64N(int64(longest)))
	s.stalled += delay
	return s.now + delay
}

// forward lets the next packet of a client pass, which makes that client the holder.
func (s *simulation) forward(id conn.ID) {
	c := s.clients[id.Slot]
	switch c.habit {
	case halfRequest:
	case pipelined:
		c.passed += 3
	default:
		c.passed++
	}
	c.waits = 0
	c.arrives = [2]time.Duration{s.stall(300, longestStop), s.stall(300, longestStop)}
	s.holder = TokenHolder{ID: id, State: conn.TokenUnacknowledged, ActiveAt: s.now}
}

// execute lets a server execute one request.
func (s *simulation) execute(server int) {
	for _, i := range s.Perm(len(s.clients)) {
		c := s.clients[i]
		done := len(c.replies[server])
		if done == c.passed || s.now < c.arrives[server] {
			continue
		}
		c.replies[server] = append(c.replies[server], s.counters[server])
		s.counters[server]++
		return
	}
}

// showHolder does the part of the data plane and of the session.
func (s *simulation) showHolder() TokenHolder {
	c, state := s.clients[s.holder.ID.Slot], conn.TokenAnswered
	switch {
	case len(c.replies[0]) != len(c.replies[1]):
		state = conn.TokenServerLags
	case s.now < max(c.arrives[0], c.arrives[1]):
		state = conn.TokenUnacknowledged
	case c.habit != pipelined && c.answered() < c.passed:
		state = conn.TokenSilent
	}
	if state != s.holder.State {
		s.holder.State = state
		s.holder.ActiveAt = s.now
	}
	shown := s.holder
	shown.Activity = c.activity()
	s.distort(&shown)
	return shown
}

func (s *simulation) step() {
	s.now += tick
	if s.now >= slices.Max(s.wakes[:]) { // one pause at a time: two silent servers look like a request that blocks
		who := s.IntN(len(s.wakes))
		s.wakes[who] = s.stall(500, longestStop)
	}
	for i, c := range s.clients {
		if c.waits == 0 && c.answered() == c.passed && s.IntN(3) == 0 {
			c.waits = s.now
			s.queue.Add(packet(uint32(i), 0, 1))
		}
	}
	for server := range s.counters {
		if s.now >= s.wakes[server] {
			s.execute(server)
		}
	}
	holder := s.showHolder()
	if s.queue.IsEmpty() || s.now < s.wakes[2] {
		return
	}
	if d := s.queue.Step(s.now, holder, simulated); d.Action != Wait && d.Action != Probe {
		s.forward(s.queue.Take(d)[0].ID)
	}
}

func (s *simulation) check() error {
	for _, c := range s.clients {
		if n := c.answered(); !slices.Equal(c.replies[0][:n], c.replies[1][:n]) {
			return errors.New("the servers have responded differently")
		}
		if round := time.Duration(len(s.clients)) * 2 * simulated.Response; c.waits > 0 && s.now-c.waits > round+s.stalled {
			return fmt.Errorf("a client has waited for %v", s.now-c.waits)
		}
	}
	return nil
}

func simulate(seed uint64, distort func(*TokenHolder)) error {
	s := &simulation{Rand: rand.New(rand.NewPCG(seed, 0)), now: start, distort: distort}
	for range 2 + s.IntN(6) {
		s.clients = append(s.clients, &client{habit: habit(s.IntN(int(habits)))})
	}
	for range ticks {
		s.step()
	}
	return s.check()
}

func TestRandomSchedules(t *testing.T) {
	for _, seed := range labtest.Seeds(t, 1000) {
		if err := simulate(seed, func(*TokenHolder) {}); err != nil {
			t.Errorf("STTCP_SEED=%d: %v", seed, err)
		}
	}
}

// TestSchedulesFindMistakes hides a fact from the queue, and expects that some schedule fails.
func TestSchedulesFindMistakes(t *testing.T) {
	for name, distort := range map[string]func(*TokenHolder){
		"a lost request": func(h *TokenHolder) { replace(&h.State, conn.TokenUnacknowledged, conn.TokenSilent) },
		"a slow server":  func(h *TokenHolder) { replace(&h.State, conn.TokenServerLags, conn.TokenSilent) },
		"a pipeline":     func(h *TokenHolder) { replace(&h.Activity, session.Executing, session.Unframed) },
	} {
		if !slices.ContainsFunc(labtest.Seeds(t, 1000), func(seed uint64) bool { return simulate(seed, distort) != nil }) {
			t.Errorf("no schedule fails if the queue overlooks %s", name)
		}
	}
}

func replace[T comparable](value *T, fact, fiction T) {
	if *value == fact {
		*value = fiction
	}
}
