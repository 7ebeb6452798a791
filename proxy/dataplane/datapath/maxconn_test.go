package datapath

import (
	"net"
	"sync/atomic"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/servers/queue"
	"sttcp/proxy/types/conn"
)

var longQueue = queue.Limits{Length: 1000, Timeout: time.Hour}

// quietHandler ignores the events that a long test has too many of.
type quietHandler struct{ *recorder }

func (quietHandler) OnCompare(*conn.CompareEvent) {}
func (quietHandler) CheckPort(conn.PortCheck)     {}
func (quietHandler) Late(conn.Wait)               {}
func (quietHandler) Lost(conn.LegLost)            {}
func (quietHandler) Ended(conn.FinalState)        {}

func (f *balanceFixture) queued() int { return int(f.plane.EventReader.queues.lengths[0].Load()) }

// lineUp begins a connection for each client, when the one before it is in the queue.
func (f *balanceFixture) lineUp(t *testing.T, clients ...int) (pending []<-chan net.Conn) {
	t.Helper()
	for _, client := range clients {
		before := f.queued()
		pending = append(pending, f.begin(t, client))
		labtest.WaitFor(t, func() bool { return f.queued() == before+1 })
	}
	return pending
}

// silence drops the clients' packets that match, until the test ends. So no retransmission can help a waiter.
func (f *balanceFixture) silence(t *testing.T, match string) {
	repair, err := f.client.DropLeaving(match)
	labtest.Must(t, err)
	t.Cleanup(func() { labtest.Must(t, repair()) })
}

func (f *balanceFixture) wantRefused(t *testing.T, pending <-chan net.Conn, reason string) {
	t.Helper()
	select {
	case c := <-pending:
		if count := drops(t, f.plane, reason); c != nil || count == 0 {
			t.Errorf("the client has got the connection %v, and %s is %d", c, reason, count)
		}
	case <-time.After(timeout):
		t.Errorf("the client is not refused for %s", reason)
	}
}

// newQueueFixture returns a fixture whose daemon serves the queues. run runs a subtest, and waits until its clients are gone.
func newQueueFixture(t *testing.T) (f *balanceFixture, run func(name string, test func(t *testing.T))) {
	f = newBalanceFixture(t)
	f.handle(t, f.plane, quietHandler{newRecorder()})
	return f, func(name string, test func(t *testing.T)) {
		t.Run(name, test)
		labtest.WaitFor(t, func() bool { return f.established() == 0 && !f.plane.EventReader.hasQueues() })
	}
}

func TestQueue(t *testing.T) {
	t.Parallel()
	f, run := newQueueFixture(t)
	const syns = "tcp flags syn / syn,ack"
	for name, limited := range map[string]struct {
		service Service
		server  configs.Server
	}{
		"service": {Service{Legs: 2, MaxConn: 1, Queue: longQueue}, regular},
		"server":  {Service{Legs: 2, Queue: longQueue}, limitedTo(1)},
	} {
		run("order at the limit of a "+name, func(t *testing.T) {
			f.set(t, limited.service, limited.server, limited.server)
			last := served(t, f.begin(t, 1))
			pending := f.lineUp(t, 2, 3, 4, 5, 6)
			f.silence(t, syns)
			for _, next := range pending {
				abort(last)
				last = served(t, next)
			}
		})
	}
	run("a new client does not overtake", func(t *testing.T) {
		f.set(t, Service{Legs: 1, Queue: longQueue}, limitedTo(1))
		first := served(t, f.begin(t, 1))
		second := f.lineUp(t, 2)[0]
		f.silence(t, "ip saddr 10.75.0.2 "+syns)
		third := func() (pending <-chan net.Conn) {
			f.plane.EventReader.mu.Lock() // the daemon is slower than the next client, but keeps its queue alive
			defer f.plane.EventReader.mu.Unlock()
			f.end(t, first)
			before := drops(t, f.plane, "queued")
			labtest.WaitFor(t, func() bool {
				atomic.StoreInt64(&f.plane.table.globals.QueuedAt[0], planeClock())
				if pending == nil {
					pending = f.begin(t, 3)
				}
				return drops(t, f.plane, "queued") > before
			})
			return pending
		}()
		abort(served(t, second))
		served(t, third)
	})
	run("a queue ends with its daemon", func(t *testing.T) {
		f.set(t, Service{Legs: 1, Queue: longQueue}, limitedTo(1))
		first := served(t, f.begin(t, 1))
		second := f.lineUp(t, 2)[0]
		f.plane.EventReader.mu.Lock()
		defer f.plane.EventReader.mu.Unlock()
		abort(first)
		served(t, second)
	})
	run("bound", func(t *testing.T) {
		f.set(t, Service{Legs: 1, Queue: queue.Limits{Length: 1, Timeout: time.Hour}}, limitedTo(1))
		first := served(t, f.begin(t, 1))
		second := f.lineUp(t, 2)[0]
		f.wantRefused(t, f.begin(t, 3), "queue_full")
		abort(first)
		served(t, second)
	})
	run("timeout", func(t *testing.T) {
		f.set(t, Service{Legs: 1, Queue: queue.Limits{Length: 1, Timeout: 50 * time.Millisecond}}, limitedTo(1))
		served(t, f.begin(t, 1))
		f.wantRefused(t, f.begin(t, 2), "queue_timeout")
	})
	run("a server returns", func(t *testing.T) {
		f.set(t, Service{Legs: 1, Queue: longQueue}, limitedTo(1), limitedTo(2))
		f.setState(t, 1, conn.ServerDown)
		served(t, f.begin(t, 1))
		pending := f.lineUp(t, 2, 3)
		f.silence(t, syns)
		f.setState(t, 1, conn.ServerUp)
		served(t, pending[0])
		served(t, pending[1])
	})
	run("a client at its own limit blocks nobody", func(t *testing.T) {
		f.set(t, Service{Legs: 1, MaxConn: 2, MaxConnPerClient: 1, Queue: longQueue}, regular)
		all := f.open(t, 2)
		pending := f.lineUp(t, 3, 3, 4)
		f.silence(t, syns)
		abort(all[0])
		served(t, pending[0])
		abort(all[1])
		served(t, pending[2])
	})
	run("forged SYNs", func(t *testing.T) {
		f.set(t, Service{Legs: 1, Queue: longQueue}, limitedTo(1))
		first := served(t, f.begin(t, 1))
		f.beginHandshakes(t, 20000, 20009)
		labtest.WaitFor(t, func() bool { return f.queued() == 10 })
		last := f.lineUp(t, 2)[0]
		f.silence(t, syns)
		abort(first)
		served(t, last)
	})
	run("a client that loses the last place waits with its request", func(t *testing.T) {
		f.set(t, Service{Legs: 1, Queue: longQueue}, limitedTo(3))
		results := f.beginTogether(t, 5)
		winners := []net.Conn{served(t, results), served(t, results), served(t, results)}
		labtest.WaitFor(t, func() bool { return f.queuedBytes() == 2 })
		f.silence(t, "tcp flags ack / ack,rst")
		for _, c := range winners[:2] {
			abort(c)
			served(t, results)
		}
	})
}

// queuedBytes returns the payload of all waiters.
func (f *balanceFixture) queuedBytes() (sum int) {
	f.plane.EventReader.mu.Lock()
	defer f.plane.EventReader.mu.Unlock()
	for _, q := range f.plane.EventReader.queues.byService {
		for _, w := range q.Waiters() {
			sum += w.Payload
		}
	}
	return sum
}
