package worker

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"

	"sttcp/proxy/support/panics"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/control"
	"sttcp/proxy/types/conn"
)

// controlServer is a control.WorkerServer.
type controlServer struct {
	control.UnimplementedWorkerServer
	*worker
	following sync.Mutex    // held by Follow; a dead daemon's stream may still be open when the next one begins
	listSlot  chan struct{} // full while List runs
	exit      func()
}

// serveControl serves supervisors until the worker has drained and one of them has received its last event.
func (w *worker) serveControl(socket net.Listener) error {
	server := grpc.NewServer()
	control.RegisterWorkerServer(server, &controlServer{worker: w, listSlot: make(chan struct{}, 1), exit: server.GracefulStop})
	if err := server.Serve(socket); err != nil {
		return fmt.Errorf("serve the supervisor: %w", err)
	}
	return nil
}

// Follow implements control.WorkerServer.
func (s *controlServer) Follow(stream control.Worker_FollowServer) error {
	s.following.Lock()
	defer s.following.Unlock()
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		for {
			settings, err := stream.Recv()
			if err != nil {
				return
			}
			s.apply(settings)
			wake(s.outbox.beatNow)
		}
	}()
	ticker := time.NewTicker(control.HeartbeatEvery)
	defer ticker.Stop()
	for {
		var err error
		select {
		case <-closed:
			return nil
		case <-s.outbox.beatNow:
			err = stream.Send(s.heartbeat())
		case <-ticker.C:
			err = stream.Send(s.heartbeat())
		case <-s.outbox.filled:
			err = s.outbox.flush(stream.Send)
		case <-s.drained:
			if err = s.sendLast(stream); err == nil {
				go s.exit() // it waits for this call
				return nil
			}
		}
		if err != nil {
			return err
		}
	}
}

// sendLast sends what a supervisor must know before the worker exits.
func (w *worker) sendLast(stream control.Worker_FollowServer) error {
	for _, s := range w.services {
		s.endLastIntent()
	}
	if err := stream.Send(w.heartbeat()); err != nil {
		return err
	}
	return w.outbox.flush(stream.Send)
}

// heartbeat returns the next heartbeat. It takes mu, so a deadlock that blocks new clients also stops the heartbeats.
func (w *worker) heartbeat() *control.Event {
	w.mu.Lock()
	defer w.mu.Unlock()
	beat := &control.Heartbeat{Phase: w.phase, LostEvents: w.outbox.takeLost(), Panics: panics.TakeCount()}
	beat.Writes = map[string]*control.Writes{}
	for _, s := range w.services {
		if s.IsFTP {
			beat.Writes[s.Key] = s.writes()
		}
	}
	return &control.Event{Kind: &control.Event_Heartbeat{Heartbeat: beat}}
}

// Kill implements control.WorkerServer.
func (s *controlServer) Kill(_ context.Context, chosen *control.Serials) (*control.Nothing, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, serial := range chosen.Serials {
		if c := s.clients[serial]; c != nil {
			s.abort(c, conn.EndKilled)
		}
	}
	return &control.Nothing{}, nil
}

// ListExchanges implements control.WorkerServer.
func (s *controlServer) ListExchanges(_ context.Context, shard *control.Shard) (*control.Exchanges, error) {
	latest := map[*client]termination.Exchange{}
	s.mu.Lock()
	for _, c := range s.clients {
		if c.latestExchange != nil && uint32(c.shard) == shard.Number {
			latest[c] = c.latestExchange(quietAtHandover)
		}
	}
	s.mu.Unlock()
	out := &control.Exchanges{}
	for c, exchange := range latest {
		socket := termination.RealClientOf(c.conn)
		out.Exchanges = append(out.Exchanges, &control.Exchange{
			Peer: socket.From.String(), Local: socket.To.String(), Number: exchange.Number, IsOver: exchange.IsOver,
		})
	}
	return out, nil
}

// List implements control.WorkerServer. Only one listing runs at a time, so that a Handler that hangs in its DescribeFunc
// blocks only one goroutine.
func (s *controlServer) List(ctx context.Context, _ *control.Nothing) (*control.Listing, error) {
	select {
	case s.listSlot <- struct{}{}:
		defer func() { <-s.listSlot }()
		return s.listing(), nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (w *worker) listing() *control.Listing {
	out := &control.Listing{Services: map[string]*control.Counts{}, Freezes: map[string]*control.Freeze{}}
	listed := map[*client]termination.DescribeFunc{}
	w.mu.Lock()
	out.Clients = uint32(w.occupied)
	for _, s := range w.services {
		out.Services[s.Key] = &control.Counts{
			Admitted: s.counts.admitted, FromClient: s.counts.fromClient, ToClient: s.counts.toClient, Drifts: s.drifts.Load(),
		}
		if s.IsFTP {
			out.Freezes[s.Key] = s.freeze()
		}
	}
	for _, c := range w.clients {
		if c.isPending() {
			out.Services[c.service.Key].Pending++
		} else if c.describe != nil {
			listed[c] = c.describe
		}
	}
	w.mu.Unlock()
	for c, describe := range listed {
		conn := c.connection(describe)
		out.Connections = append(out.Connections, conn)
		out.Services[conn.Service].FromClient += conn.FromClient
		out.Services[conn.Service].ToClient += conn.ToClient
	}
	return out
}
