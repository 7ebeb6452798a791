package proxy

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/proxy/balance"
	"sttcp/proxy/catalog"
	"sttcp/proxy/conn"
	"sttcp/proxy/datapath"
	"sttcp/proxy/front/control"
	"sttcp/proxy/front/supervisor"
	"sttcp/proxy/servers"
	"sttcp/proxy/state"
	"sttcp/proxy/wait"
)

// workers connects the Controller with the workers, which terminate connections. One with a relay is in the data plane's
// table like any other. An SSH connection is not, so surveys also ask the workers. Decisions about servers never do.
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
	})
	return w
}

// setKeys completes the supervisor's setup when the services have their keys.
func (w *workers) setKeys() {
	for i := range w.setups {
		s := w.services[i]
		w.setups[i].Key = s.Key
		if s.Spreads {
			buckets := balance.Deal(s.VIP.Shards())
			w.Update(s.Key, func(to *control.Service) { to.Buckets = buckets[:] })
		}
	}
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
		to.Legs = uint32(s.Legs)
		to.Balance = string(s.Config.BalanceWith(s.Legs))
		to.AllBackups = s.Config.AllBackups
		to.Servers = nil
		for i, server := range s.Servers {
			to.Servers = append(to.Servers, &control.Server{
				Id: uint32(server.ID), Name: server.Name, Address: s.ServerAddr(i).String(), HostName: server.HostName(),
				State:  s.States[i].Use.String(),
				Weight: uint32(server.Weight), IsBackup: server.Backup, MaxLegs: uint32(server.MaxConn),
			})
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
		w.c.ends.Add(s.Latest(), ended, false)
		if ended.HasAgreed {
			s.group.report(servers.Compared{Service: s.Index, Equal: true})
		}
	}
}

// findSSHServer returns the service with a key, and the index of its server with an ID. ok is false unless both exist, and the service
// has ssh.
func (w *workers) findSSHServer(key string, id uint16) (s *service, server int, ok bool) {
	s = w.service(key)
	if s == nil || s.Config.SSH == nil {
		return nil, 0, false
	}
	server = s.Latest().Find(id)
	return s, server, server >= 0
}

func (w *workers) reportMissedUpload(service string, id uint16) {
	if s, server, ok := w.findSSHServer(service, id); ok {
		s.group.report(servers.MissedUpload{Service: s.Index, Server: server})
	}
}

func (w *workers) reportDrift(service string, id uint16, reason string) {
	if s, server, ok := w.findSSHServer(service, id); ok {
		s.group.report(servers.Drifted{Service: s.Index, Server: server, Reason: reason})
	}
}

// hasUnsentData reports whether the kernel still has data for a client whose socket a worker has closed. The client would
// not get them without the virtual IP.
func (w *workers) hasUnsentData() bool {
	const fin = 1
	return hasSocket(w.services, func(_ *service, socket *netlink.Socket) bool { return socket.WQueue > fin })
}

// hasSocket reports whether the workers' socket for a client of some services meets a condition.
func hasSocket(services []*service, holds func(*service, *netlink.Socket) bool) bool {
	if len(services) == 0 {
		return false
	}
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		sockets, _ := netlink.SocketDiagTCP(family) // a kernel without inet_diag cannot tell
		for _, socket := range sockets {
			_, local := endsOf(socket)
			holdsForService := func(s *service) bool {
				return s.Config.HasPort(socket.ID.SourcePort) && slices.Contains(s.Destinations, local) && holds(s, socket)
			}
			if socket.State != unix.BPF_TCP_LISTEN && slices.ContainsFunc(services, holdsForService) {
				return true
			}
		}
	}
	return false
}

// endsOf returns the client of a socket, and the address to which it has connected.
func endsOf(socket *netlink.Socket) (client netip.AddrPort, local netip.Addr) {
	local, _ = netip.AddrFromSlice(socket.ID.Source)
	remote, _ := netip.AddrFromSlice(socket.ID.Destination)
	return netip.AddrPortFrom(remote.Unmap(), socket.ID.DestinationPort), local.Unmap()
}

const (
	// dismissalTime is how long a planned handover waits for relayed connections to come to rest. New clients wait meanwhile.
	dismissalTime = 5 * time.Second
	// longestHandover bounds the further wait of new clients, in case the daemon dies before the handover has ended.
	longestHandover = 10 * time.Second
)

// DismissClients prepares a planned handover, which relayed connections do not survive. It makes new ones wait, and has the workers
// close the others in order when they rest. It returns when none is left, or after some seconds. The caller calls end after the
// handover, or if that has failed.
func (v *Shard) DismissClients(ctx context.Context) (end func()) {
	services := slices.DeleteFunc(v.carried(), func(s *service) bool { return !s.Config.HasRelay() })
	settings := map[*service]*control.Service{}
	setLeaving := func(until uint64) {
		for _, s := range services {
			v.c.datapath.DeferClients(v.part(s.ID), until)
			v.c.workers.Update(s.Key, func(to *control.Service) {
				control.Mark(&to.LeavingShards, v.number(), until != 0)
				settings[s] = to
			})
		}
	}
	setLeaving(datapath.BootTime() + uint64(dismissalTime+longestHandover))
	ctx, cancel := context.WithTimeout(ctx, dismissalTime)
	defer cancel()
	isOpenInShard := func(s *service, socket *netlink.Socket) bool {
		return lacksEnd(socket) && settings[s].ShardOf(endsOf(socket)) == v.number()
	}
	if wait.Poll(ctx, func() bool { return !hasSocket(services, isOpenInShard) }) != nil {
		v.c.log.Warn("some connections of the worker have not come to rest, and end with the handover", "virtual_ip", v.cfg.Name)
	}
	return func() { setLeaving(0) }
}

// lacksEnd reports whether the peer of a socket has not acknowledged its FIN yet. That includes clients that no worker has accepted.
func lacksEnd(socket *netlink.Socket) bool {
	return !slices.Contains([]uint8{unix.BPF_TCP_FIN_WAIT2, unix.BPF_TCP_TIME_WAIT, unix.BPF_TCP_CLOSE}, socket.State)
}
