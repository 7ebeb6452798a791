// Package supervisor starts and watches the workers, the child processes that terminate TLS, SSH and FTP. It runs in the daemon.
//
// Each daemon starts its own worker and replaces it after a crash or hang. The daemon also adopts the workers of previous
// daemons, and drains them as soon as its own worker accepts clients.
//
// A worker may be compromised, so the supervisor validates a worker's messages and waits for a worker only briefly.
package supervisor

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/termination/control"
	"sttcp/proxy/types/conn"
)

const (
	firstPause   = 50 * time.Millisecond // delay before a worker is restarted; doubles while workers keep exiting early
	longestPause = 5 * time.Second
	// defaultTimeout is the number of heartbeats that a worker may miss. A flood of handshakes can delay some.
	defaultTimeout = 10
)

// Config describes the workers.
type Config struct {
	Dir   string        // for the workers' sockets and output
	Setup control.Setup // without services, the supervisor only drains the workers of previous daemons
	Log   *slog.Logger
	// Shortages is notified when a worker's resource is full. It may be nil.
	Shortages *clientnet.Shortages

	// The supervisor calls these functions concurrently, from Start until Detach or Abort returns.
	Ended        func(service string, finalState conn.FinalState) // also for clients that were never admitted; without the service ID
	MissedUpload func(service string, server uint16)
	Drift        func(service string, server uint16, reason string)
	Transfer     func(leg netip.AddrPort, clientPort, gatewayPort uint16) // see control.Transfer
	Request      func(*control.Request)
	// For each worker, the supervisor calls Watched, then Writes at each heartbeat, and Exited unless the worker is left to the next
	// daemon.
	Watched func(pid int)
	Writes  func(pid int, byService map[string]*control.Writes)
	Exited  func(pid int)

	timeout int // 0: defaultTimeout
}

// Supervisor controls the workers of a gateway. Its methods may be called concurrently, except that one goroutine calls
// Start, and later Detach or Abort.
type Supervisor struct {
	cfg     Config
	ctx     context.Context // ends when no more workers may start
	cancel  context.CancelFunc
	starter sync.WaitGroup // keepWorker
	running sync.WaitGroup // watch, for each worker

	mu       sync.Mutex    // guards the fields below and those of each process; never held while waiting
	changed  chan struct{} // closed and replaced after each change that await may wait for
	services map[string]*control.Service
	workers  []*process         // oldest first
	retired  map[string]Traffic // of the workers that have ended, by service
	restarts uint64
	failure  error // why this daemon's latest worker exited or failed to start
}

// New returns a Supervisor that has no workers yet.
func New(cfg Config) *Supervisor {
	s := &Supervisor{
		cfg: cfg, changed: make(chan struct{}), services: map[string]*control.Service{}, retired: map[string]Traffic{},
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// Settings returns the settings of a service, or nil. The caller must not change them.
func (s *Supervisor) Settings(service string) *control.Service {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.services[service]
}

// Update changes the settings of a service for all workers. It does not wait for them.
func (s *Supervisor) Update(service string, change func(*control.Service)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	next := &control.Service{}
	proto.Merge(next, s.services[service]) // copy, because the previous settings may still be being sent
	if change(next); !proto.Equal(next, s.services[service]) {
		s.services[service] = next
		for _, p := range s.workers {
			p.resend()
		}
	}
}

// Start adopts the workers of previous daemons, and starts a new worker in the background. inherited contains the files from
// control.TicketsFD on, unless Config.Setup is empty. The supervisor closes these files.
func (s *Supervisor) Start(inherited []*os.File) {
	s.adopt()
	if !s.needsWorker() {
		s.advanceAll(control.Phase_DRAINING, nil)
		return
	}
	s.starter.Go(func() {
		s.keepWorker(inherited)
		for _, file := range inherited {
			_ = file.Close()
		}
	})
}

func (s *Supervisor) needsWorker() bool { return len(s.cfg.Setup.Services) > 0 }

// keepWorker runs a worker, and restarts it with exponential backoff, until s.ctx ends.
func (s *Supervisor) keepWorker(inherited []*os.File) {
	for pause := firstPause; ; pause = min(2*pause, longestPause) {
		began := time.Now()
		err := s.runWorker(inherited)
		if s.ctx.Err() != nil {
			return
		}
		if time.Since(began) > longestPause {
			pause = firstPause
		}
		s.cfg.Log.Error("the worker has failed; starting another one", "error", err, "after", pause)
		s.change(func() { s.failure, s.restarts = err, s.restarts+1 })
		select {
		case <-s.ctx.Done():
			return
		case <-time.After(pause):
		}
	}
}

// runWorker starts a worker and returns why it exited. It returns early if s.ctx ends.
func (s *Supervisor) runWorker(inherited []*os.File) error {
	p, err := s.spawn(inherited)
	if err != nil {
		return fmt.Errorf("start a worker: %w", err)
	}
	accepts := false
	s.await(s.ctx, func() bool {
		accepts = p.phase == control.Phase_ACCEPTING
		return accepts || p.end != nil
	})
	if accepts {
		s.cfg.Log.Info("the worker is accepting clients", "pid", p.Pid, "max_connections", s.cfg.Setup.Limits.MaxConnections)
		s.advanceAll(control.Phase_DRAINING, p)
	}
	if !s.await(s.ctx, func() bool { return p.end != nil }) {
		return s.ctx.Err()
	}
	return p.end
}

// advanceAll moves all workers into a phase, except for one, which may be nil.
func (s *Supervisor) advanceAll(phase control.Phase, except *process) {
	s.change(func() {
		for _, p := range s.workers {
			if p != except && p.wanted < phase {
				p.wanted = phase
				p.resend()
			}
		}
	})
}

// change calls f under the lock and wakes all waiters.
func (s *Supervisor) change(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
	close(s.changed)
	s.changed = make(chan struct{})
}

// await waits until a condition holds, which it checks under the lock. It returns false if ctx ends first.
func (s *Supervisor) await(ctx context.Context, holds func() bool) bool {
	for {
		s.mu.Lock()
		isTrue, changed := holds(), s.changed
		s.mu.Unlock()
		if isTrue {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// AwaitReady waits until this daemon's worker accepts clients and the previous workers no longer do. It returns early if the
// new worker fails or ctx ends.
func (s *Supervisor) AwaitReady(ctx context.Context) {
	s.await(ctx, func() bool {
		prevAccepts := slices.ContainsFunc(s.workers, func(p *process) bool { return p.isAdopted && p.phase < control.Phase_DRAINING })
		ownAccepts := slices.ContainsFunc(s.workers, func(p *process) bool { return !p.isAdopted && p.phase == control.Phase_ACCEPTING })
		return s.failure != nil || !prevAccepts && ownAccepts == s.needsWorker()
	})
}

// stopStarting stops the restart loop and waits until no more workers can start.
func (s *Supervisor) stopStarting() {
	s.cancel()
	s.starter.Wait()
}

// Drain makes all workers reset the clients that are still in their handshake or login, and exit when their other connections
// have ended. It returns when all workers have exited, or ctx ends.
func (s *Supervisor) Drain(ctx context.Context) {
	s.stopStarting()
	s.advanceAll(control.Phase_STOPPING, nil)
	s.await(ctx, func() bool { return len(s.workers) == 0 })
}

// abortTime is how long workers are given to reset their clients and report back.
const abortTime = 2 * time.Second

var errNotAborted = errors.New("it did not reset its clients in time")

// Abort resets all clients and ends all workers, including those of previous daemons if Start was not called.
func (s *Supervisor) Abort() {
	s.stopStarting()
	s.adopt()
	s.advanceAll(control.Phase_ABORTING, nil)
	s.endWatches(abortTime, errNotAborted)
	s.removeDir()
}

// AbortPrev is like Abort, for a daemon that starts no worker. It returns the process IDs of the workers that it ended.
func AbortPrev(cfg Config) (pids []int, err error) {
	s := New(cfg)
	s.adopt()
	workers := s.processes()
	s.Abort()
	for _, p := range workers {
		if errors.Is(p.end, os.ErrPermission) {
			err = errors.Join(err, fmt.Errorf("end a worker: %w", p.end))
		} else {
			pids = append(pids, p.Pid)
		}
	}
	return pids, err
}

// detachTime limits how long Detach waits for the workers' last events. It is short, because clients that need the daemon are
// waiting during that time.
const detachTime = 100 * time.Millisecond

// Detach leaves the workers to the next daemon.
func (s *Supervisor) Detach() {
	s.stopStarting()
	s.change(func() {
		for _, p := range s.workers {
			p.isDetached = true
			p.resend()
		}
	})
	s.endWatches(detachTime, context.DeadlineExceeded)
}

// endWatches waits until no worker is watched any more. After the given time, it interrupts the remaining watches with cause.
func (s *Supervisor) endWatches(after time.Duration, cause error) {
	timer := time.AfterFunc(after, func() {
		for _, p := range s.processes() {
			p.interrupt(cause)
		}
	})
	defer timer.Stop()
	s.running.Wait()
}

func (s *Supervisor) processes() []*process {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.workers)
}
