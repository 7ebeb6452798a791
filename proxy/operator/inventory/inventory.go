// Package inventory lists a gateway's connections for the status and for operators' commands, and determines whether each
// connection would survive the loss of a server.
//
// Most connections are in the data plane's table; SSH and FTP sessions are in the workers. A Survey presents both kinds in the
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

// Table is the part of the data plane that this package uses.
type Table interface {
	Connections(yield func(conn.Conn) bool) error
	Census(yield func(c conn.Conn, n int))
	IsSilent(client netip.AddrPort, server uint16) bool
	SendCommand(conn.ID, conn.Command) error
}

// Source contains the parts of a gateway that know about connections.
type Source struct {
	Table   Table
	Workers *supervisor.Supervisor
	Joins   Joins
}

// Survey is a view of the connections of some services. The services' states and the workers' connections are a snapshot from
// its creation. The data plane's connections and the joiner's reports are read live during each iteration.
type Survey struct {
	Services []*state.Service
	Workers  supervisor.Survey

	source Source
	byID   map[uint16]*state.Service
	hasAll bool // see WithRemoved
}

// Brief returns a survey for the status. It waits for the workers for at most a second.
func (source Source) Brief(services []*state.Service) *Survey {
	return source.newSurvey(services, source.Workers.Survey())
}

// Full returns a survey for an operator's command. It asks the workers only if a service has SSH or FTP, and then waits even for a
// busy worker.
func (source Source) Full(services []*state.Service) *Survey {
	if !slices.ContainsFunc(services, hasOwnLegs) {
		return source.InTable(services)
	}
	return source.newSurvey(services, source.Workers.FullSurvey())
}

// InTable returns a survey that asks no worker, and so lacks the connections of SSH and FTP.
func (source Source) InTable(services []*state.Service) *Survey {
	return source.newSurvey(services, supervisor.Survey{})
}

func hasOwnLegs(s *state.Service) bool { return s.Config.HasOwnLegs() }

func (source Source) newSurvey(services []*state.Service, workers supervisor.Survey) *Survey {
	byID := make(map[uint16]*state.Service, len(services))
	for _, s := range services {
		byID[s.ID] = s
	}
	return &Survey{Services: services, Workers: workers, source: source, byID: byID}
}

// WithRemoved makes Walk also yield the connections of all other services, as those of state.Removed. The survey must have
// all configured services.
func (v *Survey) WithRemoved() *Survey {
	v.hasAll = true
	return v
}

// Service returns the surveyed service with an ID, or nil.
func (v *Survey) Service(id uint16) *state.Service { return v.byID[id] }

// unknownService is the ID of a worker's service that is not surveyed.
const unknownService = 1<<16 - 1

// inWorkers returns the connections of SSH and FTP.
func (v *Survey) inWorkers() (all []conn.Conn) {
	for _, c := range v.Workers.Connections {
		i := slices.IndexFunc(v.Services, func(s *state.Service) bool { return s.Key == c.ServiceKey && hasOwnLegs(s) })
		c.Service = unknownService
		if i >= 0 {
			c.Service = v.Services[i].ID
		}
		c.Legs = slices.Clone(c.Legs)
		for l, leg := range c.Legs {
			c.Legs[l].IsSilent = v.source.Table.IsSilent(c.Client, leg.Server)
		}
		all = append(all, c.Conn)
	}
	return all
}

// inTable yields the data plane's connections, also those of services that are not surveyed. It leaves out those that
// another gateway serves, and direct connections, which belong to a worker.
func (v *Survey) inTable(yield func(conn.Conn) bool) error {
	return v.source.Table.Connections(func(c conn.Conn) bool {
		return c.IsForeign || c.IsDirect || yield(c)
	})
}

// Census yields all connections without scanning the table: each c represents n similar connections. It includes services
// that are not surveyed. See datapath.Queries.Census.
func (v *Survey) Census(yield func(c conn.Conn, n int)) {
	v.source.Table.Census(yield)
	for _, c := range v.inWorkers() {
		yield(c, 1)
	}
}

// Walk yields each connection of the surveyed services, until yield returns false. If a worker fails to answer, Walk still
// yields all other connections, and then returns the error.
func (v *Survey) Walk(yield func(Connection) bool) error {
	wantsMore := func(c conn.Conn) bool {
		s := v.byID[c.Service]
		if s == nil && v.hasAll {
			s = state.Removed
		}
		if s == nil {
			return true
		}
		return yield(Connection{Conn: c, Service: s, Joins: v.source.Report(s, c.ID)})
	}
	for _, c := range v.inWorkers() {
		if !wantsMore(c) {
			return nil
		}
	}
	return errors.Join(v.inTable(wantsMore), v.Workers.Err())
}

// Each calls do for every connection that Walk would yield, except those without legs, which the data plane closes by itself.
func (v *Survey) Each(do func(Connection)) error {
	if len(v.Services) == 0 {
		return nil
	}
	return v.Walk(func(c Connection) bool {
		if len(c.Legs) > 0 {
			do(c)
		}
		return true
	})
}

// Selector returns why it selects a connection, as a phrase for operators, or "" if it does not.
type Selector func(Connection) (why string)

// Select returns the selected connections of the surveyed services.
func (v *Survey) Select(why Selector) (selected Remainder, err error) {
	err = v.Each(func(c Connection) {
		if reason := why(c); reason != "" {
			selected.Add(c, reason)
		}
	})
	return selected, err
}

// KillInTable resets the chosen ones of the data plane's connections, and returns their number. It sends no command after
// an error.
func (v *Survey) KillInTable(isChosen func(conn.Conn) bool) (chosen int, err error) {
	walkErr := v.inTable(func(c conn.Conn) bool {
		if !isChosen(c) {
			return true
		}
		chosen++
		if err == nil {
			err = v.source.Table.SendCommand(c.ID, conn.Command{Kind: conn.CommandKill})
		}
		return true
	})
	return chosen, errors.Join(walkErr, err)
}

// KillInWorkers resets the chosen ones of the workers' connections, and returns their number.
func (v *Survey) KillInWorkers(isChosen func(conn.ID) bool) (chosen int, err error) {
	var ids []conn.ID
	for _, c := range v.Workers.Connections {
		if isChosen(c.ID) {
			ids = append(ids, c.ID)
		}
	}
	return len(ids), errors.Join(v.Workers.Err(), v.source.Workers.Kill(ids))
}

// Pause sleeps between two scans of the connections, for at least twice as long as the last scan took. So polling a large
// table leaves CPU time for other work. It returns false if ctx ends first.
func Pause(ctx context.Context, walkBegan time.Time) bool {
	return wait.Sleep(ctx, max(wait.PollEvery, 2*time.Since(walkBegan)))
}
