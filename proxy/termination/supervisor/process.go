package supervisor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/support/panics"
	"sttcp/proxy/termination/control"
)

// Size limits for a worker's messages, in bytes.
const (
	maxListing = 64 << 20 // fits 200,000 connections
	maxEvent   = 128 << 10
)

var errSilent = errors.New("it hangs: its heartbeats have stopped")

// process is a worker that the supervisor watches.
type process struct {
	// These fields do not change after follow.
	Pid       int
	handle    *os.Process
	isAdopted bool // a previous daemon started it
	client    control.WorkerClient
	interrupt context.CancelCauseFunc // ends the watch
	unsent    chan struct{}           // signals that its settings have changed

	missed atomic.Int32 // heartbeats missed since the last one arrived
	isSlow atomic.Bool  // a call timed out, and no heartbeat has arrived since

	// Supervisor.mu guards the other fields.
	wanted     control.Phase
	phase      control.Phase              // as reported by the worker
	counts     map[string]*control.Counts // from its latest listing
	hasDrained bool                       // it has sent its last event
	isDetached bool                       // it is left to the next daemon
	end        error                      // why the watch ended; written once
}

func (p *process) resend() {
	select {
	case p.unsent <- struct{}{}:
	default:
	}
}

// follow registers a worker and opens its control stream. It tells a new worker to accept clients, and leaves the phase of an
// adopted worker unchanged.
func (s *Supervisor) follow(handle *os.Process, isAdopted bool) *process {
	p := &process{Pid: handle.Pid, handle: handle, isAdopted: isAdopted, unsent: make(chan struct{}, 1)}
	if !isAdopted {
		p.wanted = control.Phase_ACCEPTING
	}
	conn, err := grpc.NewClient("unix://"+s.path(p.Pid, socketFile), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithNoProxy(), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxListing)))
	if err != nil {
		p.end = s.reap(p, err)
		return p
	}
	p.client = control.NewWorkerClient(conn)
	ctx, interrupt := context.WithCancelCause(context.Background())
	p.interrupt = interrupt
	p.resend()
	s.cfg.Watched(p.Pid)
	s.change(func() { s.workers = append(s.workers, p) })
	s.running.Go(func() { s.countMissed(ctx, p) })
	s.running.Go(func() {
		err := s.watch(ctx, p)
		interrupt(err)
		_ = conn.Close()
		s.retire(p, context.Cause(ctx))
	})
	return p
}

// countMissed gives up on a worker that has missed too many heartbeats. It counts ticks instead of reading the clock, so that
// a suspension of this daemon or of the whole host is not blamed on the worker.
func (s *Supervisor) countMissed(ctx context.Context, p *process) {
	ticker := time.NewTicker(control.HeartbeatEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			if int(p.missed.Add(1)) > cmp.Or(s.cfg.timeout, defaultTimeout) {
				p.interrupt(errSilent)
			}
		}
	}
}

// watch sends a worker its settings and handles its events, until the stream ends.
func (s *Supervisor) watch(ctx context.Context, p *process) error {
	stream, err := p.client.Follow(ctx, grpc.MaxCallRecvMsgSize(maxEvent))
	if err != nil {
		return err
	}
	s.running.Go(func() { s.sendSettings(ctx, p, stream) })
	for {
		event, err := stream.Recv()
		if err != nil {
			return err
		}
		s.handle(p, event)
	}
}

func (s *Supervisor) sendSettings(ctx context.Context, p *process, stream control.Worker_FollowClient) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.unsent:
		}
		s.mu.Lock()
		settings, isLast := &control.Settings{Phase: p.wanted, Services: maps.Clone(s.services)}, p.isDetached
		s.mu.Unlock()
		if stream.Send(settings) != nil || isLast { // watch receives the error
			_ = stream.CloseSend()
			return
		}
	}
}

func (s *Supervisor) handle(p *process, event *control.Event) {
	switch e := event.Kind.(type) {
	case *control.Event_Heartbeat:
		p.missed.Store(0)
		p.isSlow.Store(false)
		s.change(func() { p.phase = e.Heartbeat.GetPhase() })
		s.cfg.Writes(p.Pid, e.Heartbeat.GetWrites())
		panics.Add(e.Heartbeat.GetPanics())
		if lost := e.Heartbeat.GetLostEvents(); lost > 0 {
			s.cfg.Log.Warn("a worker has dropped log lines and connection end events: its buffer was full", "pid", p.Pid, "events", lost)
		}
	case *control.Event_Record:
		s.writeRecord(p, e.Record)
	case *control.Event_Ended:
		s.cfg.Ended(e.Ended.GetConnection().GetService(), p.ended(e.Ended))
	case *control.Event_MissedUpload:
		s.cfg.MissedUpload(e.MissedUpload.GetService(), uint16(e.MissedUpload.GetServer()))
	case *control.Event_Drift:
		s.cfg.Drift(e.Drift.GetService(), uint16(e.Drift.GetServer()), fmt.Sprintf("%.100s", e.Drift.GetReason()))
	case *control.Event_Transfer:
		if leg, err := netip.ParseAddrPort(e.Transfer.GetLeg()); err == nil {
			s.cfg.Transfer(leg, uint16(e.Transfer.GetClientPort()), uint16(e.Transfer.GetGatewayPort()))
		}
	case *control.Event_Request:
		s.cfg.Request(e.Request)
	case *control.Event_Shortage:
		s.recordShortage(e.Shortage)
	case *control.Event_Question:
		s.answer(p, e.Question)
	case *control.Event_Last:
		s.change(func() { p.counts, p.hasDrained = e.Last.GetServices(), true })
	}
}

func (s *Supervisor) recordShortage(shortage *control.Shortage) {
	heaviest, _ := netip.ParseAddr(shortage.GetHeaviest()) // the zero value stands for an unknown client network
	for _, resource := range clientnet.OfWorker {
		if resource.Name == shortage.GetResource() {
			s.cfg.Shortages.Record(resource, clientnet.Of(heaviest))
		}
	}
}

// answer asks all workers for a client's TLS hello (SNI name and ALPN protocol), and sends the result to asker. If an older
// worker does not implement this call, the answer is an empty hello, which is what that worker sent to the servers.
func (s *Supervisor) answer(asker *process, question *control.Hello) {
	answer := question
	for _, p := range s.processes() {
		_ = p.call(brief, func(ctx context.Context) error { // without an answer, the leg fails
			found, err := p.client.Complete(ctx, question)
			if found.GetIsKnown() {
				answer = found
			}
			question.IsKnown = question.IsKnown || status.Code(err) == codes.Unimplemented
			return err
		})
	}
	_ = asker.call(brief, func(ctx context.Context) error {
		_, err := asker.client.Answer(ctx, answer)
		return err
	})
}

// writeRecord logs a worker's record. The attribute `worker` shows where it comes from.
func (s *Supervisor) writeRecord(p *process, r *control.Record) {
	ctx, handler, level := context.Background(), s.cfg.Log.Handler(), slog.Level(r.GetLevel())
	if !handler.Enabled(ctx, level) {
		return
	}
	line := slog.NewRecord(time.Unix(0, r.GetUnixNanos()), level, r.GetMessage(), 0)
	for pair := range slices.Chunk(r.GetAttributes(), 2) {
		line.AddAttrs(slog.String(pair[0], pair[len(pair)-1]))
	}
	line.AddAttrs(slog.Int("worker", p.Pid))
	_ = handler.Handle(ctx, line)
}

// retire removes a worker whose control stream has ended. It also kills the process, unless the worker is left to the next
// daemon.
func (s *Supervisor) retire(p *process, cause error) {
	s.mu.Lock()
	hasDrained, isLeft := p.hasDrained, p.isDetached && !p.hasDrained
	isRestarted := !p.isAdopted && s.ctx.Err() == nil // in that case keepWorker logs the exit
	s.mu.Unlock()
	if isLeft {
		_ = p.handle.Release()
	} else if cause = s.reap(p, cause); hasDrained {
		s.cfg.Log.Info("a worker has ended after its last connection", "pid", p.Pid)
	} else if !isRestarted {
		s.cfg.Log.Error("a draining worker has failed; its connections are lost", "error", cause)
	}
	if !isLeft {
		s.cfg.Exited(p.Pid)
	}
	s.change(func() {
		p.end = cause
		s.workers = slices.DeleteFunc(s.workers, func(other *process) bool { return other == p })
		for name := range s.services {
			s.retired[name] = plus(s.retired[name], p.counts[name])
		}
	})
}
