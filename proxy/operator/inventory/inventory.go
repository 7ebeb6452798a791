// Package inventory lists a gateway's connections for the status and for operator commands, and determines whether each connection would
// survive the loss of a server.
//
// Most connections are in the data plane's table; SSH and FTP sessions are in the workers. An Inventory presents both kinds in the
// same form, together with the state of the service and the joiner's report.
package inventory

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"sttcp/proxy/servers/state"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/termination/supervisor"
	"sttcp/proxy/types/conn"
)

// ConnTableReader is the part of the data plane that this package uses.
type ConnTableReader interface {
	Connections(yield func(conn.Conn) bool) error
	CountByClass(yield func(c conn.Conn, n int))
	IsSilent(client netip.AddrPort, server uint16) bool
	SendCommand(conn.ID, conn.Command) error
}

// ConnSources holds the parts of a gateway that track connections.
type ConnSources struct {
	Table   ConnTableReader
	Workers *supervisor.Supervisor
	Joins   JoinReader
}

// Inventory is a view of the connections of some services. The services' states and the workers' connections are a snapshot from
// its creation. The data plane's connections and the joiner's reports are read live during each iteration.
type Inventory struct {
	Services []*state.Service
	Workers  supervisor.WorkersStatus

	source ConnSources
	byID   map[uint16]*state.Service
	hasAll bool // see WithRemoved
}

// QuickInventory returns an inventory for the status. It waits for the workers for at most a second.
func (source ConnSources) QuickInventory(services []*state.Service) *Inventory {
	return source.newInventory(services, source.Workers.Survey())
}

// Full returns an inventory for an operator's command. It asks the workers only if a service has SSH or FTP, and then waits even for a
// busy worker.
func (source ConnSources) Full(services []*state.Service) *Inventory {
	if !slices.ContainsFunc(services, hasOwnLegs) {
		return source.InTable(services)
	}
	return source.newInventory(services, source.Workers.FullSurvey())
}

// InTable returns an inventory that asks no worker, and therefore omits SSH and FTP connections.
func (source ConnSources) InTable(services []*state.Service) *Inventory {
	return source.newInventory(services, supervisor.WorkersStatus{})
}

func hasOwnLegs(s *state.Service) bool { return s.Config.HasOwnLegs() }

func (source ConnSources) newInventory(services []*state.Service, workers supervisor.WorkersStatus) *Inventory {
	byID := make(map[uint16]*state.Service, len(services))
	for _, s := range services {
		byID[s.ID] = s
	}
	return &Inventory{Services: services, Workers: workers, source: source, byID: byID}
}

// WithRemoved makes Walk also yield the connections of all other services, attributed to state.Removed. The inventory must contain all
// configured services.
func (in *Inventory) WithRemoved() *Inventory {
	in.hasAll = true
	return in
}

// Service returns the inventory's service with the given ID, or nil.
func (in *Inventory) Service(id uint16) *state.Service { return in.byID[id] }

// unknownService is the ID of a worker's service that is not in the inventory.
const unknownService = 1<<16 - 1

// inWorkers returns the SSH and FTP connections.
func (in *Inventory) inWorkers() (all []conn.Conn) {
	for _, c := range in.Workers.Connections {
		i := slices.IndexFunc(in.Services, func(s *state.Service) bool { return s.Key == c.ServiceKey && hasOwnLegs(s) })
		c.Service = unknownService
		if i >= 0 {
			c.Service = in.Services[i].ID
		}
		c.Legs = slices.Clone(c.Legs)
		for l, leg := range c.Legs {
			c.Legs[l].IsSilent = in.source.Table.IsSilent(c.Client, leg.Server)
		}
		all = append(all, c.Conn)
	}
	return all
}

// inTable yields the data plane's connections, including those of services that are not in the inventory. It leaves out those that another
// gateway serves, and direct connections, which belong to a worker.
func (in *Inventory) inTable(yield func(conn.Conn) bool) error {
	return in.source.Table.Connections(func(c conn.Conn) bool {
		return c.IsForeign || c.IsDirect || yield(c)
	})
}

// CountByClass yields all connections without scanning the table: each c represents n similar connections. It includes services
// that are not in the inventory. See datapath.ConnReader.CountByClass.
func (in *Inventory) CountByClass(yield func(c conn.Conn, n int)) {
	in.source.Table.CountByClass(yield)
	for _, c := range in.inWorkers() {
		yield(c, 1)
	}
}

// Walk yields each connection of the inventory's services, until yield returns false. If a worker fails to answer, Walk still
// yields all other connections, and then returns the error.
func (in *Inventory) Walk(yield func(Connection) bool) error {
	wantsMore := func(c conn.Conn) bool {
		s := in.byID[c.Service]
		if s == nil && in.hasAll {
			s = state.Removed
		}
		if s == nil {
			return true
		}
		return yield(Connection{Conn: c, Service: s, Joins: in.source.Report(s, c.ID)}.withBridge())
	}
	for _, c := range in.inWorkers() {
		if !wantsMore(c) {
			return nil
		}
	}
	return errors.Join(in.inTable(wantsMore), in.Workers.Err())
}

// Each calls do for every connection that Walk would yield, except those without legs, which the data plane closes automatically.
func (in *Inventory) Each(do func(Connection)) error {
	if len(in.Services) == 0 {
		return nil
	}
	return in.Walk(func(c Connection) bool {
		if len(c.Legs) > 0 {
			do(c)
		}
		return true
	})
}

// Selector is a filter for connections. It returns the reason why it selects a connection, as a phrase for operators, or "" to skip the
// connection.
type Selector func(Connection) (why string)

// Select returns the selected connections of the inventory's services.
func (in *Inventory) Select(why Selector) (selected ConnSummary, err error) {
	err = in.Each(func(c Connection) {
		if reason := why(c); reason != "" {
			selected.Add(c, reason)
		}
	})
	return selected, err
}

// KillInTable resets the data plane's connections for which isChosen is true, and returns their number. It stops sending commands after an
// error.
func (in *Inventory) KillInTable(isChosen func(conn.Conn) bool) (chosen int, err error) {
	walkErr := in.inTable(func(c conn.Conn) bool {
		if !isChosen(c) {
			return true
		}
		chosen++
		if err == nil {
			err = in.source.Table.SendCommand(c.ID, conn.Command{Kind: conn.CommandKill})
		}
		return true
	})
	return chosen, errors.Join(walkErr, err)
}

// KillInWorkers resets the workers' connections for which isChosen is true, and returns their number.
func (in *Inventory) KillInWorkers(isChosen func(conn.ID) bool) (chosen int, err error) {
	var ids []conn.ID
	for _, c := range in.Workers.Connections {
		if isChosen(c.ID) {
			ids = append(ids, c.ID)
		}
	}
	return len(ids), errors.Join(in.Workers.Err(), in.source.Workers.Kill(ids))
}

// Pause sleeps between two scans of the connections, for at least twice as long as the last scan took, so that polling a large table leaves
// CPU time for other work. It returns false if ctx ends first.
func Pause(ctx context.Context, walkBegan time.Time) bool {
	return wait.Sleep(ctx, max(wait.PollEvery, 2*time.Since(walkBegan)))
}
