package controller

import (
	"fmt"
	"iter"
	"maps"
	"net/netip"
	"os"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/proxy/servers/balance"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/termination/control"
	"sttcp/proxy/termination/supervisor"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// workerManager starts the worker processes, which terminate TLS, SSH and FTP, and gives them their settings. A relayed connection, as with
// TLS, also appears in the data plane's table. An SSH or FTP session does not, so inventories must ask the workers. Decisions about servers
// never ask them.
type workerManager struct {
	*supervisor.Supervisor
	services serviceList            // only the services with termination
	setups   []control.ServiceSetup // one for each service, in the same order
	cfg      *configs.Config
	plane    interface {
		runtimeSettings
		pinnedMaps
	}
	barrier *replicationBarrier
	reports *workerReports
}

// setKeys completes the supervisor's setup when the services have their keys.
func (w *workerManager) setKeys() {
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

// setUpTransfers adds what the workers need for the data connections of an FTP service. It is not part of the setup, because the workers of
// previous daemons must pick up a reload too.
func (w *workerManager) setUpTransfers(s *service, to *control.Service) {
	to.HasStandbys = w.cfg.Cluster != nil
	to.LogsRequests = w.reports.requests != nil
	to.TakenPorts = nil
	for _, ports := range w.cfg.TakenPorts(s.VIP) {
		to.TakenPorts = append(to.TakenPorts, &control.PortRange{First: uint32(ports.First), Last: uint32(ports.Last)})
	}
}

// start adopts the workers of previous daemons and starts one if a service needs it.
func (w *workerManager) start(listeners []int) error {
	if len(w.services) == 0 {
		w.Start(nil)
		return nil
	}
	var inherited []*os.File
	for _, original := range append(w.plane.WorkerObjects(), listeners...) {
		fd, err := unix.FcntlInt(uintptr(original), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("start the worker: copy a file descriptor: %w", err)
		}
		inherited = append(inherited, os.NewFile(uintptr(fd), "inherited"))
	}
	w.Start(inherited)
	w.reports.postToFTP(func(s *service) { s.writers.recordAdopted() })
	return nil
}

// follow passes the state of a service to the workers. It does not wait for them.
func (w *workerManager) follow(s *state.Service) {
	if !s.Config.HasTermination() {
		return
	}
	w.Update(s.Key, func(to *control.Service) {
		to.Id = uint32(s.ID)
		to.DirectId = uint32(s.DirectID)
		to.Primary = uint32(w.plane.Active(s.ID))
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

// answerWrites adds to an FTP service's settings the confirmations that its writes are waiting for.
func (w *workerManager) answerWrites(s *state.Service, to *control.Service) {
	to.FreezeId = s.FreezeID
	to.StoredIntents = nil
	if len(s.Intents) > 0 && w.barrier.isDurable(s.IntentsStoredAt) {
		to.StoredIntents = slices.Sorted(maps.Values(s.Intents))
	}
	for i, server := range to.Servers {
		server.IsStale = w.barrier.isDurable(s.States[i].MissStoredAt)
	}
}

// mayLeaveIntent reports whether a gateway that took over now could find an intent, and would then make a server stale.
func (w *workerManager) mayLeaveIntent(s *service) bool {
	now := s.published.Load()
	return s.Config.IsFTP() && (len(now.Intents) > 0 || !w.barrier.isDurable(now.IntentsStoredAt))
}

// setStandby tells the workers whether another gateway serves a service in a shard.
func (w *workerManager) setStandby(s *catalog.Service, shard uint8, isStandby bool) {
	if s.Config.HasTermination() {
		w.Update(s.Key, func(to *control.Service) { control.Mark(&to.StandbyShards, shard, isStandby) })
	}
}

// hasUnsentData reports whether the kernel still has undelivered data on a worker's socket to a client, even if the worker has closed it.
// Removing the virtual IP now would lose this data.
func (w *workerManager) hasUnsentData() bool {
	const fin = 1
	for _, socket := range clientSockets(w.services) {
		if socket.WQueue > fin {
			return true
		}
	}
	return false
}

// clientSockets yields the workers' sockets for the clients of the given services, each with its service.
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
					return s.Config.HasPort(local.Port()) && slices.Contains(s.Latest().Destinations, local.Addr())
				})
				isOfClient := i >= 0 && socket.State != unix.BPF_TCP_LISTEN
				if isOfClient && !yield(services[i], socket) {
					return
				}
			}
		}
	}
}

// endsOf returns the peer of a socket, and the address to which the peer connected.
func endsOf(socket *netlink.Socket) conn.RealClient {
	local, _ := netip.AddrFromSlice(socket.ID.Source)
	remote, _ := netip.AddrFromSlice(socket.ID.Destination)
	return conn.RealClient{
		From: netip.AddrPortFrom(remote.Unmap(), socket.ID.DestinationPort),
		To:   netip.AddrPortFrom(local.Unmap(), socket.ID.SourcePort),
	}
}
