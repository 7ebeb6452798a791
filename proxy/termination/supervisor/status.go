package supervisor

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/control"
	"sttcp/proxy/types/conn"
)

// Timeouts for calls to a worker.
const (
	brief   = time.Second                                   // after such a timeout, brief calls fail at once until the next heartbeat
	patient = (defaultTimeout + 2) * control.HeartbeatEvery // long enough for a hung worker to be killed
)

// ErrSlow means that a worker did not answer in time.
var ErrSlow = errors.New("it does not answer")

// Connection is a connection that only a worker can list, that is, an SSH or FTP session.
type Connection struct {
	conn.Conn         // without the service ID, sequence numbers or leg addresses
	ServiceKey string // the service may no longer be configured
}

// slot returns the Slot in the IDs of this worker's connections. It lies beyond the data plane's table, so the IDs cannot
// collide.
func (p *process) slot() uint32 { return datapath.MaxConnections + uint32(p.Pid) }

func (p *process) connection(c *control.Connection) Connection {
	out := conn.Conn{
		Slot: p.slot(), Generation: c.GetSerial(), State: conn.StateOpen,
		FromClient: c.GetFromClient(), ToClient: c.GetToClient(), Differs: c.GetDiffers(), Unanswered: c.GetIsWriting(), Changes: int(c.GetFailovers()),
		Age: time.Duration(c.GetAgeNanos()), Idle: time.Duration(c.GetIdleNanos()), Unproven: time.Duration(c.GetLagNanos()),
	}
	out.Silence = out.Idle                             // the worker sees no packets
	out.Client, _ = netip.ParseAddrPort(c.GetClient()) // an invalid address is shown as such
	out.Destination, _ = netip.ParseAddrPort(c.GetDestination())
	for i, leg := range c.GetLegs() {
		out.Legs = append(out.Legs, conn.Leg{Server: uint16(leg.GetServer()), Up: leg.GetUp()})
		if uint32(i) == c.GetPrimary() {
			out.Primary = i
		}
	}
	out.HasAgreed = out.HasTwoLegs() && out.ToClient > 0 && !out.Differs
	return Connection{Conn: out, ServiceKey: c.GetService()}
}

func (p *process) ended(e *control.Ended) conn.FinalState {
	return conn.FinalState{
		Conn: p.connection(e.GetConnection()).Conn, At: time.Unix(0, e.GetUnixNanos()),
		End: conn.EndNamed(e.GetEnd()), Detail: e.GetDetail(),
	}
}

// call makes an RPC to the worker with a timeout. It is not an error if the worker has exited, because it has no connections left.
func (p *process) call(limit time.Duration, do func(context.Context) error) error {
	if limit > brief || !p.isSlow.Load() {
		ctx, cancel := context.WithTimeout(context.Background(), limit)
		defer cancel()
		switch err := do(ctx); status.Code(err) {
		case codes.OK, codes.Unavailable, codes.Canceled:
			return nil
		case codes.DeadlineExceeded:
			p.isSlow.Store(true)
		default:
			return fmt.Errorf("worker %d: %w", p.Pid, err)
		}
	}
	return fmt.Errorf("worker %d: %w", p.Pid, ErrSlow)
}

// Kill resets connections. It returns before they have ended.
func (s *Supervisor) Kill(ids []conn.ID) (err error) {
	for _, p := range s.processes() {
		chosen := &control.Serials{}
		for _, id := range ids {
			if id.Slot == p.slot() {
				chosen.Serials = append(chosen.Serials, id.Generation)
			}
		}
		if len(chosen.Serials) > 0 {
			err = errors.Join(err, p.call(brief, func(ctx context.Context) error {
				_, err := p.client.Kill(ctx, chosen)
				return err
			}))
		}
	}
	return err
}

// Exchanges returns the latest exchange of each relayed connection in a shard, by the addresses of its socket.
func (s *Supervisor) Exchanges(shard uint8) (map[conn.RealClient]termination.Exchange, error) {
	latest := map[conn.RealClient]termination.Exchange{}
	for _, p := range s.processes() {
		var listed *control.Exchanges
		err := p.call(brief, func(ctx context.Context) (err error) {
			listed, err = p.client.ListExchanges(ctx, &control.Shard{Number: uint32(shard)})
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("list the exchanges: %w", err)
		}
		for _, e := range listed.GetExchanges() {
			socket := conn.RealClient{From: socketAddress(e.GetPeer()), To: socketAddress(e.GetLocal())}
			latest[socket] = termination.Exchange{Number: e.GetNumber(), IsOver: e.GetIsOver()}
		}
	}
	return latest, nil
}

// socketAddress parses ADDRESS:PORT. It drops a zone, which the kernel's list of sockets does not include.
func socketAddress(text string) netip.AddrPort {
	at, _ := netip.ParseAddrPort(text) // an invalid address matches no socket
	return netip.AddrPortFrom(at.Addr().WithZone(""), at.Port())
}

// WorkersStatus is the state of all workers.
type WorkersStatus struct {
	Workers     []Worker // oldest first
	Connections []Connection
	Pending     map[string]int     // by service: clients that have not finished their handshake or login
	Traffic     map[string]Traffic // by service: traffic of Connections, including ended ones
	Restarts    uint64             // how many times this daemon's worker has failed
	Failure     error              // why this daemon has no accepting worker; nil during the first start
}

// Worker is the state of a worker.
type Worker struct {
	PID     int
	Phase   control.Phase
	Clients int
	Err     error // why its clients and connections are unknown

	freezes map[string]*control.Freeze // by FTP service
}

// Err returns why Connections is incomplete, or nil.
func (s WorkersStatus) Err() (err error) {
	for _, w := range s.Workers {
		err = errors.Join(err, w.Err)
	}
	return err
}

// KnowsFreeze reports whether all workers have received the freeze of an FTP service, so that no new write can begin.
func (s WorkersStatus) KnowsFreeze(service, id string) bool {
	return s.Err() == nil && !slices.ContainsFunc(s.Workers, func(w Worker) bool {
		freeze, hasService := w.freezes[service]
		return hasService && freeze.GetId() != id
	})
}

// MayWrite reports whether a write to an FTP service may be in flight.
func (s WorkersStatus) MayWrite(service string) bool {
	return s.Err() != nil || slices.ContainsFunc(s.Workers, func(w Worker) bool { return w.freezes[service].GetHasWrites() })
}

// Accepts reports whether a worker is known to accept clients.
func (s WorkersStatus) Accepts() bool {
	return slices.ContainsFunc(s.Workers, func(w Worker) bool { return w.Phase == control.Phase_ACCEPTING && w.Err == nil })
}

// Survey asks all workers for their state. It takes at most a second.
func (s *Supervisor) Survey() WorkersStatus { return s.inventory(brief) }

// FullSurvey is like Survey, but waits for a busy worker, and for a hung worker to be killed.
func (s *Supervisor) FullSurvey() WorkersStatus { return s.inventory(patient) }

func (s *Supervisor) inventory(limit time.Duration) WorkersStatus {
	asked := s.processes()
	listings, errs := make([]*control.Listing, len(asked)), make([]error, len(asked))
	var calls sync.WaitGroup
	for i, p := range asked {
		calls.Go(func() {
			errs[i] = p.call(limit, func(ctx context.Context) (err error) {
				listings[i], err = p.client.List(ctx, &control.Nothing{})
				return err
			})
		})
	}
	calls.Wait()

	out := WorkersStatus{Pending: map[string]int{}}
	for i, p := range asked {
		for _, c := range listings[i].GetConnections() {
			out.Connections = append(out.Connections, p.connection(c))
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	out.Traffic = maps.Clone(s.retired)
	out.Restarts = s.restarts
	out.Failure = s.failure
	for _, p := range s.workers {
		worker := Worker{PID: p.Pid, Phase: p.phase}
		if i := slices.Index(asked, p); i >= 0 {
			worker.Clients = int(listings[i].GetClients())
			worker.freezes = listings[i].GetFreezes()
			worker.Err = errs[i]
			if listings[i] != nil && !p.hasDrained {
				p.counts = listings[i].Services
			}
		}
		if !p.isAdopted && p.phase != control.Phase_STARTING {
			out.Failure = nil
		}
		for name := range s.services {
			out.Pending[name] += int(p.counts[name].GetPending())
			out.Traffic[name] = plus(out.Traffic[name], p.counts[name])
		}
		out.Workers = append(out.Workers, worker)
	}
	return out
}

// Traffic contains the counters of a service in the workers.
type Traffic struct {
	datapath.Traffic
	Drifts uint64 // SSH channels and FTP uploads after which a server may differ from the others
}

func plus(sum Traffic, more *control.Counts) Traffic {
	sum.Drifts += more.GetDrifts()
	sum.Connections += more.GetAdmitted()
	sum.FromClient += more.GetFromClient()
	sum.ToClient += more.GetToClient()
	return sum
}
