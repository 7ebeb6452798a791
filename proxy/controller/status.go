package controller

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"sttcp/proxy/dataplane/trace"
	"sttcp/proxy/operator/ops"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/streams/compare"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// This file serves operators' queries: the status, samples of differences, and traces.

// Reporter returns the reporter of the gateway's status. It never waits for the loop.
func (c *Controller) Reporter() *status.Reporter {
	return status.NewReporter(status.ReporterInputs{
		ConnSources: c.source,
		States:      c.services.latest,
		LagLimit:    func(s *catalog.Service) time.Duration { return c.services.withID(s.ID).health.Hangs.Limit() },
		IsHealthy: func(s *catalog.Service, server int) bool {
			return !c.services.withID(s.ID).health.IsDown(server)
		},
		IsConfirmed: func(s *catalog.Service, server int, since time.Time) bool {
			return c.services.withID(s.ID).health.IsConfirmed(server, since)
		},
		DiskProblem: c.decisions.disk.Problem,
		IsLocal:     func(server netip.Addr) bool { return c.config.routes.Load().IsLocal(server) },
		ShardFindings: func() []status.Finding {
			return slices.Concat(c.shards.routeFindings(), conflictFindings(c.services, c.plane.Conflicts()))
		},
		IsOpen: func(id conn.ID) bool {
			_, isOpen := c.plane.Progress(id)
			return isOpen
		},
		HasCluster:   c.cfg.Cluster != nil,
		BlockedPaths: c.shards.blockedPaths, SlotConflicts: c.plane.Conflicts,
		Counters: c.plane.Counters, Ends: c.logs.ends, Shortages: c.logs.shortages, Log: c.log,
		Drops: c.checker.drops, Firewall: c.checker.refusals.firewall, Refusals: c.logs.refusals, Waits: &c.checker.waits,
	})
}

// routeFindings returns a finding for each virtual IP whose clients wait for the route.
func (l shardList) routeFindings() []status.Finding {
	var late []status.Finding
	for _, shard := range l {
		late = append(late, shard.route.findings()...)
	}
	return slices.Compact(late) // the shards of a virtual IP have the same text
}

// conflictFindings returns a finding for each service for which this gateway is missing connections.
func conflictFindings(services serviceList, conflicts map[uint16]int) (all []status.Finding) {
	const text = "a takeover would reset %d connections of service %s, because connections from before a change of the shards have " +
		"used their table entries: wait until they have ended before you stop a gateway"
	for _, s := range services {
		if n := conflicts[s.ID]; n > 0 {
			all = append(all, status.Finding{Kind: status.SlotConflict, Service: s.Name, Text: fmt.Sprintf(text, n, s.Name)})
		}
	}
	return all
}

// blockedPaths implements status.ReporterInputs.BlockedPaths.
func (l shardList) blockedPaths() map[uint16][]status.BlockedPath {
	all := map[uint16][]status.BlockedPath{}
	for _, shard := range l {
		for _, p := range shard.paths.blockedPaths() {
			s := p.service
			all[s.ID] = append(all[s.ID], status.BlockedPath{Server: s.FullName(p.server), Shard: p.from})
		}
	}
	return all
}

// InUse returns the services that may have connections on any gateway. A service that spreads and encrypts towards its
// servers is always included, because other gateways do not replicate its connections.
func (c *Controller) InUse() (used []*catalog.Service) {
	hasConnections := c.plane.ServicesInUse()
	for _, s := range c.services {
		mayHaveUnknown := s.Spreads && s.Config.EncryptsForServers()
		if mayHaveUnknown || slices.ContainsFunc(s.IDs(), func(id uint16) bool { return hasConnections[id] }) {
			used = append(used, s.Service)
		}
	}
	return used
}

// Samples returns the latest differences between the responses of a service's servers, the oldest first. If there are none and
// the service has nothing to compare, the error explains why, and what to do instead.
func (c *Controller) Samples(name string) ([]compare.DifferenceSample, error) {
	i := slices.IndexFunc(c.services, func(s *service) bool { return s.Name == name })
	if i < 0 {
		return nil, fmt.Errorf("service %q: %w", name, ops.ErrUnknown)
	}
	s := c.services[i]
	if samples := c.observer.Samples(s.ID); len(samples) > 0 {
		return samples, nil
	}
	return nil, checkComparable(s.published.Load())
}

// checkComparable returns why the data plane does not receive two responses to the service's requests, or nil.
func checkComparable(s *state.Service) error {
	switch {
	case s.Config.SSH != nil:
		return fmt.Errorf("service %s uses ssh, whose output only the worker sees; "+
			"run the command on each server's own address, and compare the outputs with diff", s.Name)
	case s.Config.IsFTP():
		return fmt.Errorf("service %s is FTP, where only one server executes a read, so there is no second response; "+
			"compare the servers' files with rsync --dry-run --checksum", s.Name)
	case len(s.Servers) < 2:
		return fmt.Errorf("service %s has one server, so there is no second response; add another one to servers", s.Name)
	case s.Config.Legs == 1:
		return fmt.Errorf("service %s has legs: 1 (the default of protocol: http), so there is no second response; "+
			"to compare, add a service with these servers on another port and legs: 2, and only read through it, "+
			"because both servers then execute every write", s.Name)
	}
	answering := 0
	for _, server := range s.States {
		if server.IsUp() {
			answering++
		}
	}
	if answering < 2 {
		return fmt.Errorf("fewer than two servers answer for service %s: %s. To fix it: %s",
			s.Name, s.Redundancy.Reason, s.Redundancy.Help)
	}
	return nil
}

// PlanTrace translates the names of a service and a server (NAME or SERVICE/NAME) for the flight recorder. An empty name
// selects all.
func (c *Controller) PlanTrace(service, server string) (trace.ReaderConfig, error) {
	names := trace.Names{Services: map[uint16]string{}, Servers: map[uint16]string{}}
	var selection trace.Selection
	for _, s := range c.services {
		if service != "" && service != s.Name {
			continue
		}
		for _, id := range s.IDs() {
			names.Services[id] = s.Name
		}
		if service != "" {
			selection.Services = s.IDs()
		}
		latest := s.Latest()
		for _, each := range slices.Concat(latest.RemovedServers, latest.Servers) {
			names.Servers[each.ID] = each.Name
			if server != "" && (server == each.Name || server == s.Name+"/"+each.Name) {
				selection.Servers = append(selection.Servers, each.ID)
			}
		}
	}
	if service != "" && selection.Services == nil {
		return trace.ReaderConfig{}, fmt.Errorf("unknown service %q; sttcp status lists the services", service)
	}
	if server != "" && selection.Servers == nil {
		return trace.ReaderConfig{}, fmt.Errorf("unknown server %q; sttcp servers lists the servers", server)
	}
	return trace.ReaderConfig{Host: trace.HostID(), Dir: c.cfg.Node.BPFDir, Names: names, Selection: selection}, nil
}
