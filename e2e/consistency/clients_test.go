package consistency

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

// workload is what the clients of a round do. No workload has two writes of a key that overlap and have equal
// responses: the servers could execute them in a different order, and no gateway would notice.
type workload struct {
	name  string
	verbs []verb
	// shared means that all clients race for the same key, from the last step of the round until its repair. The
	// servers then soon respond differently, and the backup is marked as diverged. At all other times each key belongs to
	// one client, which waits for each response.
	shared bool
}

var (
	// blind has equal responses in any order, so that only a read after a failover shows the backup's order.
	blind     = workload{"blind writes", []verb{write}, false}
	mixed     = workload{"reads and writes", []verb{read, write, swap}, false}
	racing    = workload{"races", []verb{read, swap}, true}
	workloads = []workload{blind, blind, mixed, mixed, racing}
)

const (
	clients  = 6
	poolSize = 3 // connections of a client
	// A key gets only a few requests, because each write hides what has happened before.
	requestsPerKey       = 4
	requestsPerSharedKey = 16
	pace                 = 5 * time.Millisecond // between the requests of a client
)

// pool contains the connections of a client. A missing connection is opened when it is needed.
type pool struct {
	*cluster
	history *history
	client  int
	timeout time.Duration // of a request, and of a new connection
	conns   [poolSize]database
	since   [poolSize]int64 // cluster.freezes when a connection was opened, or last joined a server
}

// send executes a request on connection i, and records it. After an error it closes this connection.
func (p *pool) send(i int, req request) (err error) {
	if p.conns[i] == nil {
		if p.conns[i], err = p.store.connect(p.Lab.Host(clientHost), lab.VIP4, p.timeout); err != nil {
			return err
		}
		p.since[i] = p.freezes.Load()
	}
	lastReady := p.lastReady.Load()
	if err = p.conns[i].SetDeadline(time.Now().Add(p.timeout)); err == nil {
		err = p.history.record(p.client, req, p.conns[i].execute)
	}
	if err != nil {
		_ = p.conns[i].Close() // it has failed already
		p.conns[i] = nil
	} else if lastReady > p.since[i] {
		p.since[i] = lastReady
		p.joins.Add(1)
	}
	return err
}

func (p *pool) close() {
	for _, c := range p.conns {
		if c != nil {
			_ = c.Close() // no request is under way
		}
	}
}

// startClients starts the clients of a round. stop returns when all have ended.
func (c *cluster) startClients(r round, h *history) (stop func()) {
	var all []*rig.Client
	var sharedRequests atomic.Int64
	for client := range clients {
		all = append(all, rig.StartClient(func(progress *rig.Progress) error {
			p := &pool{cluster: c, history: h, client: client, timeout: r.timeout}
			defer p.close()
			random := rand.New(rand.NewPCG(r.seed, uint64(client)))
			for n, ending := 0, progress.Ending(0); !ending.Over(); n++ {
				req := request{verb: pick(random, r.workload.verbs), key: fmt.Sprintf("r%d-c%d-%d", r.number, client, n/requestsPerKey)}
				if c.racing.Load() {
					req.key = fmt.Sprintf("r%d-%d", r.number, sharedRequests.Add(1)/requestsPerSharedKey)
				}
				if req.verb != read {
					req.value = fmt.Sprintf("%d.%d", client, n)
				}
				if err := p.send(random.IntN(poolSize), req); err != nil {
					n += requestsPerKey // a server may still execute the request, so the client leaves this key
					time.Sleep(20 * pace)
				}
				time.Sleep(pace)
			}
			return nil // the history has the errors
		}))
	}
	return func() {
		for _, client := range all {
			c.Must(client.End(c.Ctx))
		}
	}
}

// readAll reads each key of a history through the gateway.
func (c *cluster) readAll(h *history) error {
	p := &pool{cluster: c, history: h, client: clients, timeout: patientTimeout}
	defer p.close()
	for _, key := range h.keys() {
		err := lab.Until(context.Background(), "the last value of "+key, func() error { return p.send(0, request{verb: read, key: key}) })
		if err != nil {
			return err
		}
	}
	return nil
}

func pick[T any](random *rand.Rand, list []T) T { return list[random.IntN(len(list))] }
