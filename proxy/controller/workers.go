package controller

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/proxy/front/control"
	"sttcp/proxy/front/supervisor"
	"sttcp/proxy/servers"
	"sttcp/proxy/servers/balance"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/support/requestlog"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// workers connects the Controller to the worker processes, which terminate TLS, SSH and FTP. A relayed connection, as with TLS,
// also appears in the data plane's table. A session of SSH or FTP does not, so surveys must ask the workers. Decisions about
// servers never ask them.
type workers struct {
	*supervisor.Supervisor
	c        *Controller
	services []*service             // those with termination
	setups   []control.ServiceSetup // of these, in the same order
}

func newWorkers(c *Controller, setup control.Setup) *workers {
	w := &workers{c: c, setups: setup.Services}
	for _, s := range c.services {
		if s.Config.HasTermination() {
			w.services = append(w.services, s)
		}
	}
	w.Supervisor = supervisor.New(supervisor.Config{
		Dir: workersDir(c.cfg.Node), Setup: setup, Log: c.log, Ended: w.logEnd, MissedUpload: w.reportMissedUpload, Drift: w.reportDrift,
		Transfer: w.noteTransfer, Request: w.logRequest, Shortages: c.shortages,
		Watched: w.noteWatched, Writes: w.noteWrites, Exited: w.noteExited,
	})
	return w
}

// setKeys completes the supervisor's setup when the services have their keys.
func (w *workers) setKeys() {
	for i := range w.setups {
		s := w.services[i]
		w.setups[i].Key = s.Key
		if s.Config.IsFTP() {
			w.Update(s.Key, func(to *control.Service) { w.setUpTransfers(s, to) })
		}
		if s.Spreads {
			buckets := balance.Deal(s.VIP.Shards())
			w.Update(s.Key, func(to *control.Service) { to.Buckets = buckets[:] })
		}
	}
}

// setUpTransfers adds what the workers need for the data connections of an FTP service. It is no part of the setup, because
// the workers of former daemons must follow a reload too.
func (w *workers) setUpTransfers(s *service, to *control.Service) {
	to.HasStandbys = w.c.cfg.Cluster != nil
	to.LogsRequests = w.c.requests != nil
	to.TakenPorts = nil
	for _, ports := range w.c.cfg.TakenPorts(s.VIP) {
		to.TakenPorts = append(to.TakenPorts, &control.PortRange{First: uint32(ports.First), Last: uint32(ports.Last)})
	}
}

func (w *workers) noteTransfer(leg netip.AddrPort, clientPort, gatewayPort uint16) {
	if err := w.c.replication.table.NoteTransfer(leg, clientPort, gatewayPort); err != nil {
		w.c.log.Warn("the standbys do not know an FTP data connection", "error", err)
	}
}

func (w *workers) logRequest(r *control.Request) {
	s := w.service(r.GetService())
	if s == nil { // a reload has removed the service
		return
	}
	if r.Refusal != "" {
		client, _ := netip.ParseAddrPort(r.Client) // the zero value stands for an unknown client
		w.c.ends.AddFailedUpload(s.Name, client, r.Path, r.Refusal)
	}
	if w.c.requests == nil {
		return
	}
	w.c.requests.Add(&requestlog.Line{
		Service: s.Name, Client: r.Client, Server: r.Server, Method: r.Method, Path: r.Path,
		Status: int(r.Status), Bytes: r.Bytes, FirstByte: time.Duration(r.FirstByteNanos), LastByte: time.Duration(r.LastByteNanos),
		Outcome: requestlog.Outcome(r.Outcome), IsUpload: r.IsUpload, WasRetried: r.WasRetried, WasResumed: r.WasResumed,
	})
}

// start adopts the workers of former daemons, and starts one if a service needs it.
func (w *workers) start() error {
	if len(w.services) == 0 {
		w.Start(nil)
		return nil
	}
	tickets, err := w.c.datapath.Tickets()
	if err != nil {
		return fmt.Errorf("start the worker: %w", err)
	}
	loads, err := w.c.datapath.Loads()
	if err != nil {
		return fmt.Errorf("start the worker: %w", errors.Join(err, tickets.Close()))
	}
	inherited := []*os.File{tickets, loads}
	for _, listener := range w.c.interceptor.WorkerListeners() {
		fd, err := unix.FcntlInt(uintptr(listener), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("start the worker: copy a listener: %w", err)
		}
		inherited = append(inherited, os.NewFile(uintptr(fd), "listener"))
	}
	w.Start(inherited)
	w.noteAdopted()
	return nil
}

// workerStartTime limits AwaitWorker.
const workerStartTime = 5 * time.Second

// AwaitWorker waits until new clients of TLS and SSH get this daemon's keys. If that fails, the log and the findings say
// why, and a former worker may go on. Call it after Start.
func (c *Controller) AwaitWorker(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, workerStartTime)
	defer cancel()
	c.workers.AwaitReady(ctx)
}

// follow passes the state of a service to the workers. It does not wait for them.
func (w *workers) follow(s *state.Service) {
	if !s.Config.HasTermination() {
		return
	}
	w.Update(s.Key, func(to *control.Service) {
		to.Id = uint32(s.ID)
		to.DirectId = uint32(s.DirectID)
		to.Primary = uint32(w.c.datapath.Active(s.ID))
		to.Legs = uint32(s.Config.Legs)
		to.Balance = string(s.Config.BalanceInForce())
		to.AllBackups = s.Config.AllBackups
		to.Servers = nil
		for i, server := range s.Servers {
			to.Servers = append(to.Servers, &control.Server{
				Id: uint32(server.ID), Name: server.Name, Address: s.ServerAddr(i).String(), HostName: server.HostName(),
				State:  s.States[i].Use.String(),
				Weight: uint32(server.Weight), IsBackup: server.Backup, MaxLegs: uint32(server.MaxConn),
			})
		}
		if s.Config.IsFTP() {
			w.answerWrites(s, to)
		}
	})
}

// setStandby tells the workers whether another gateway serves a service in a shard.
func (w *workers) setStandby(s *catalog.Service, shard uint8, isStandby bool) {
	if s.Config.HasTermination() {
		w.Update(s.Key, func(to *control.Service) { control.Mark(&to.StandbyShards, shard, isStandby) })
	}
}

// service returns the service with a key if it has termination, or nil.
func (w *workers) service(key string) *service {
	if i := slices.IndexFunc(w.services, func(s *service) bool { return s.Key == key }); i >= 0 {
		return w.services[i]
	}
	return nil
}

func (w *workers) logEnd(service string, ended conn.Ended) {
	if s := w.service(service); s != nil {
		ended.Service = s.ID
		w.c.ends.Add(s.Latest(), ended)
		if ended.HasAgreed {
			s.group.report(servers.Compared{Service: s.Index, Equal: true})
		}
	}
}

// findOwnServer returns the service with a key, and the index of its server with an ID. ok is false unless both exist, and the service
// is SSH or FTP.
func (w *workers) findOwnServer(key string, id uint16) (s *service, server int, ok bool) {
	s = w.service(key)
	if s == nil || !s.Config.HasOwnLegs() {
		return nil, 0, false
	}
	server = s.Latest().Find(id)
	return s, server, server >= 0
}

func (w *workers) reportMissedUpload(service string, id uint16) {
	if s, server, ok := w.findOwnServer(service, id); ok {
		s.group.report(servers.MissedUpload{Service: s.Index, Server: server})
	}
}

func (w *workers) reportDrift(service string, id uint16, reason string) {
	if s, server, ok := w.findOwnServer(service, id); ok {
		s.group.report(servers.Drifted{Service: s.Index, Server: server, Reason: reason})
	}
}

// hasUnsentData reports whether the kernel still has undelivered data on a worker's socket to a client, even if the worker
// has closed it. Removing the virtual IP now would lose these data.
func (w *workers) hasUnsentData() bool {
	const fin = 1
	for _, socket := range clientSockets(w.services) {
		if socket.WQueue > fin {
			return true
		}
	}
	return false
}

// clientSockets yields the workers' sockets for the clients of some services, each with its service.
func clientSockets(services []*service) iter.Seq2[*service, *netlink.Socket] {
	return func(yield func(*service, *netlink.Socket) bool) {
		if len(services) == 0 {
			return
		}
		for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
			sockets, _ := netlink.SocketDiagTCP(family) // a kernel without inet_diag cannot tell
			for _, socket := range sockets {
				local := endsOf(socket).To
				i := slices.IndexFunc(services, func(s *service) bool {
					return s.Config.HasPort(local.Port()) && slices.Contains(s.Destinations, local.Addr())
				})
				isOfClient := i >= 0 && socket.State != unix.BPF_TCP_LISTEN
				if isOfClient && !yield(services[i], socket) {
					return
				}
			}
		}
	}
}

// endsOf returns the peer of a socket, and the address to which the peer has connected.
func endsOf(socket *netlink.Socket) conn.Caller {
	local, _ := netip.AddrFromSlice(socket.ID.Source)
	remote, _ := netip.AddrFromSlice(socket.ID.Destination)
	return conn.Caller{
		From: netip.AddrPortFrom(remote.Unmap(), socket.ID.DestinationPort),
		To:   netip.AddrPortFrom(local.Unmap(), socket.ID.SourcePort),
	}
}
