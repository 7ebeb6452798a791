package proxy

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/proxy/conn"
	"sttcp/proxy/front/control"
	"sttcp/proxy/front/supervisor"
	"sttcp/proxy/servers"
	"sttcp/proxy/status"
)

// This file connects the Controller with the workers, which end TLS and SSH. A TLS connection is in the plane's table like
// any other. An SSH connection is not, so status and orders also ask the workers. Decisions about servers never do.

// newSupervisor returns the supervisor of the workers.
func (c *Controller) newSupervisor(setup control.Setup) *supervisor.Supervisor {
	return supervisor.New(supervisor.Config{
		Dir: workersDir(c.cfg.Node), Setup: setup, Log: c.log,
		Ended: c.logWorkerEnd, MissedUpload: c.reportMissedUpload,
	})
}

func (c *Controller) hasFront() bool {
	return slices.ContainsFunc(c.services, func(s *service) bool { return s.Config.HasFront() })
}

// startWorkers adopts the workers of former processes, and starts one if a service has a front.
func (c *Controller) startWorkers() error {
	if !c.hasFront() {
		c.workers.Start(nil)
		return nil
	}
	tickets, err := c.datapath.Tickets()
	if err != nil {
		return fmt.Errorf("start the worker: %w", err)
	}
	loads, err := c.datapath.Loads()
	if err != nil {
		return fmt.Errorf("start the worker: %w", errors.Join(err, tickets.Close()))
	}
	inherited := []*os.File{tickets, loads}
	for _, listener := range c.interceptor.FrontListeners() {
		fd, err := unix.FcntlInt(uintptr(listener), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("start the worker: copy a listener: %w", err)
		}
		inherited = append(inherited, os.NewFile(uintptr(fd), "listener"))
	}
	c.workers.Start(inherited)
	return nil
}

// workerStartTime limits AwaitWorker.
const workerStartTime = 5 * time.Second

// AwaitWorker waits until new clients of TLS and SSH get this process's keys. If that fails, the log and the findings say
// why, and a former worker may go on. Call it after Start.
func (c *Controller) AwaitWorker(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, workerStartTime)
	defer cancel()
	c.workers.AwaitReady(ctx)
}

// steerWorkers passes to the workers what the plane has got about a service. It does not wait for them. It runs in the loop.
func (c *Controller) steerWorkers(s *service) {
	if !s.Config.HasFront() {
		return
	}
	c.workers.Update(s.Name, func(to *control.Service) {
		to.Id, to.DirectId, to.Primary = uint32(s.ID), uint32(s.DirectID), uint32(c.datapath.Active(s.ID))
		to.Legs, to.Balance, to.Servers = uint32(s.legs), string(s.Config.BalanceWith(s.legs)), nil
		for i, server := range s.Servers {
			to.Servers = append(to.Servers, &control.Server{
				Id: uint32(server.ID), Name: server.Name, Address: s.ServerAddr(i).String(), State: uint32(planeStates[s.modes[i]]),
				Weight: uint32(server.Weight), IsBackup: server.Backup, MaxLegs: uint32(server.MaxConn),
			})
		}
	})
}

// frontService returns the service with a name if it has a front, or nil.
func (c *Controller) frontService(name string) *service {
	if i := slices.IndexFunc(c.services, func(s *service) bool { return s.Name == name && s.Config.HasFront() }); i >= 0 {
		return c.services[i]
	}
	return nil
}

func (c *Controller) logWorkerEnd(ended supervisor.Ended) {
	if s := c.frontService(ended.ServiceName); s != nil {
		ended.Service = s.ID
		c.ends.AddFromWorker(s.Service, conn.Ended{Conn: ended.Connection.Conn, At: ended.At}, ended.End, ended.Detail)
	}
}

func (c *Controller) reportMissedUpload(service string, server uint16) {
	if s := c.frontService(service); s != nil && s.Config.SSH != nil && s.Find(server) >= 0 {
		c.report(s.group, servers.MissedUpload{Service: s.Index, Server: s.Find(server)})
	}
}

// sshConnections returns the surveyed connections of the configured services with ssh.
func (c *Controller) sshConnections(survey supervisor.Survey) (all []conn.Conn) {
	for _, connection := range survey.Connections {
		if s := c.frontService(connection.ServiceName); s != nil && s.Config.SSH != nil {
			connection.Service = s.ID
			all = append(all, connection.Conn)
		}
	}
	return all
}

// censusWith returns a census of the plane's connections and the surveyed ones.
func (c *Controller) censusWith(survey supervisor.Survey) status.Census {
	ssh := c.sshConnections(survey)
	return func(yield func(conn.Conn, int)) {
		c.datapath.Census(yield)
		for _, connection := range ssh {
			yield(connection, 1)
		}
	}
}

// surveyFor returns what an order about some services must know of the workers. Only SSH makes it wait for them.
func (c *Controller) surveyFor(services []*service) supervisor.Survey {
	if !slices.ContainsFunc(services, func(s *service) bool { return s.Config.SSH != nil }) {
		return supervisor.Survey{}
	}
	return c.workers.FullSurvey()
}

// eachConnectionWith is like eachConnection, but includes the surveyed connections. After an error about a worker, do has
// got all others.
func (c *Controller) eachConnectionWith(survey supervisor.Survey, do func(conn.Conn)) error {
	for _, connection := range c.sshConnections(survey) {
		do(connection)
	}
	return errors.Join(c.eachConnection(do), survey.Err())
}

// killInWorkers resets the SSH connections that isChosen selects, and returns their number.
func (c *Controller) killInWorkers(isChosen func(conn.Conn) bool) (chosen int, err error) {
	survey := c.workers.Survey()
	var ids []conn.ID
	for _, connection := range survey.Connections {
		if isChosen(connection.Conn) {
			ids = append(ids, connection.ID)
		}
	}
	return len(ids), errors.Join(survey.Err(), c.workers.Kill(ids))
}

// hasUnsentData reports whether the kernel still has data for a client whose socket a worker has closed. The client would
// not get them without the virtual IP.
func (c *Controller) hasUnsentData() bool {
	const fin = 1
	if !c.hasFront() {
		return false
	}
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		sockets, _ := netlink.SocketDiagTCP(family) // a kernel without inet_diag cannot tell
		for _, socket := range sockets {
			local, _ := netip.AddrFromSlice(socket.ID.Source)
			isOfFront := func(s *service) bool {
				return s.Config.HasFront() && s.Config.HasPort(socket.ID.SourcePort) && slices.Contains(s.Destinations, local.Unmap())
			}
			if socket.State != unix.BPF_TCP_LISTEN && socket.WQueue > fin && slices.ContainsFunc(c.services, isOfFront) {
				return true
			}
		}
	}
	return false
}

// Workers returns the status of the workers, or nil if there are none and none has failed.
func (c *Controller) Workers() *status.Workers {
	survey := c.workers.Survey()
	if len(survey.Workers) == 0 && survey.Restarts == 0 {
		return nil
	}
	out := &status.Workers{Restarts: survey.Restarts}
	for _, w := range survey.Workers {
		state := strings.ToLower(w.Phase.String())
		if w.Err != nil {
			state = "silent"
		}
		out.Processes = append(out.Processes, status.Worker{PID: w.PID, State: state, Clients: w.Clients})
	}
	return out
}

// workerFindings returns what an operator should know about the workers.
func workerFindings(survey supervisor.Survey) (out []status.Finding) {
	add := func(kind status.Kind, format string, args ...any) {
		out = append(out, status.Finding{Kind: kind, Text: fmt.Sprintf(format, args...)})
	}
	if survey.Failure != nil {
		cause, _, _ := strings.Cut(survey.Failure.Error(), "\n")
		add(status.WorkerFailed, "the worker for tls and ssh has failed, so new clients wait or reach a former one: "+
			"%q; see sttcp events", cause)
	}
	for _, w := range survey.Workers {
		if w.Err != nil {
			add(status.WorkerFailed, "%v, so its clients may wait, and its SSH connections are not shown; it is killed if it hangs", w.Err)
		} else if w.IsFull {
			add(status.WorkerFull, "the worker has %d clients and refuses further ones: "+
				"raise node.worker.max_connections, and the limit of open files (LimitNOFILE)", w.Clients)
		}
	}
	return out
}
