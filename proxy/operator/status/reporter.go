package status

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/servers"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/streams/join"
	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// ReporterInputs contains what a Reporter reads. Its functions must not wait for the controller's loop.
type ReporterInputs struct {
	inventory.ConnSources
	// States returns a copy of the latest state of each service, in the order of the configuration.
	States func() []*state.Service
	// BlockedPaths returns the blocked paths of this gateway's shards, by the ID of the service.
	BlockedPaths func() map[uint16][]BlockedPath
	// SlotConflicts returns the values of ProtectionInputs.SlotConflicts, by the ID of the service.
	SlotConflicts func() map[uint16]int
	// IsHealthy reports whether this gateway's own health checks have not marked a service's server as down.
	IsHealthy func(s *catalog.Service, server int) bool
	// IsConfirmed reports whether a check that began at or after `since` has confirmed the result of IsHealthy.
	IsConfirmed func(s *catalog.Service, server int, since time.Time) bool
	// LagLimit returns how long a service's clients currently wait for a silent program.
	LagLimit func(*catalog.Service) time.Duration
	// IsLocal reports whether a server's address belongs to this host.
	DiskProblem func() error // see Reporter.DiskProblem
	IsLocal     func(server netip.Addr) bool
	// ShardFindings returns what keeps this gateway from serving its shards, or from taking over others.
	ShardFindings func() []Finding
	// IsOpen reports whether a connection in the table has not ended.
	IsOpen     func(conn.ID) bool
	HasCluster bool
	Counters   func() (datapath.Counters, error)
	Ends       *ConnectionLog
	Drops      *DropMonitor
	Firewall   *FirewallMonitor
	Refusals   *RefusalLog
	Waits      *SlowServerMonitor
	Shortages  *clientnet.Shortages
	Log        *slog.Logger
}

// Reporter builds the status of a gateway. Its methods may be called concurrently.
type Reporter struct {
	reporterInputs    ReporterInputs
	resyncs           resyncReports
	atFormerAddresses func() map[uint16][]conn.ID // calls findAtFormerAddresses once
}

// NewReporter returns the reporter of a gateway.
func NewReporter(reporterInputs ReporterInputs) *Reporter {
	r := &Reporter{reporterInputs: reporterInputs}
	r.atFormerAddresses = sync.OnceValue(r.findAtFormerAddresses)
	return r
}

// inventory returns an inventory of all services. Services with termination are marked as out of service while no worker is accepting
// clients.
func (r *Reporter) inventory() *inventory.Inventory {
	connections := r.reporterInputs.QuickInventory(r.reporterInputs.States())
	hasDisk := r.DiskProblem() == nil
	for _, s := range connections.Services {
		if !hasDisk && s.Config.NeedsDisk() && !s.IsStandby {
			s.Redundancy = withoutDisk(s)
		}
		if s.Config.HasTermination() && !connections.Workers.Accepts() {
			s.Redundancy = servers.Redundancy{Out: true, Reason: "no worker is accepting its clients", Help: "see sttcp events"}
		}
		s.Redundancy.Help += resyncAdvice(s, r.resyncs.of(s.Name))
	}
	return connections
}

// DiskProblem returns why the gateway cannot write its decisions about servers, or nil.
func (r *Reporter) DiskProblem() error { return r.reporterInputs.DiskProblem() }

// withoutDisk returns the redundancy of a service that needs the disk, while the disk has failed.
func withoutDisk(s *state.Service) servers.Redundancy {
	const help = "repair the disk of node.state_dir"
	switch {
	case s.AwaitsDisk:
		return servers.Redundancy{Out: true, Reason: "clients wait for a decision that this gateway cannot write to its disk", Help: help}
	case s.Redundancy.Protected || s.Redundancy.Unverified:
		return servers.Redundancy{Reason: "this gateway could not write the failover to its disk", Help: help}
	}
	return s.Redundancy
}

// count returns the counts of the services, by their IDs.
func (r *Reporter) count(connections *inventory.Inventory) map[uint16]connCounts {
	all := count(connections, r.reporterInputs.Joins)
	for id, paths := range r.reporterInputs.BlockedPaths() {
		n := all[id]
		n.BlockedPaths = paths
		all[id] = n
	}
	return all
}

// Counters returns the data plane's counters. They start when it is first loaded.
func (r *Reporter) Counters() (datapath.Counters, error) { return r.reporterInputs.Counters() }

// readCounters is like Counters, but logs the error.
func (r *Reporter) readCounters() datapath.Counters {
	counters, err := r.Counters()
	isClosed := errors.Is(err, unix.EBADF) // a reload does not wait for a long status
	if err != nil && !isClosed {
		r.reporterInputs.Log.Error("cannot read the service counters", "error", err)
	}
	return counters
}

// queuedOf returns the number of clients that are queued because of a service's maxconn limits.
func queuedOf(s *state.Service, traffic map[uint16]datapath.Traffic) (clients int) {
	for _, id := range s.IDs() {
		clients += traffic[id].Queued
	}
	return clients
}

// Services returns the status of all services, in the order of the configuration.
func (r *Reporter) Services() []Service {
	connections := r.inventory()
	counted := r.count(connections)
	traffic := r.readCounters().Services
	conflicts := r.reporterInputs.SlotConflicts()
	out := make([]Service, 0, len(connections.Services))
	for _, s := range connections.Services {
		n := counted[s.ID]
		inTable := traffic[s.ID]
		inWorkers := connections.Workers.Traffic[s.Key]
		service := Service{
			Name: s.Name, VirtualIP: s.VIP.Name, Addresses: addressesOf(s), Legs: s.Config.Legs, Check: s.Config.Health.Describe(),
			Frozen: s.IsFrozen, FreezeID: s.FreezeID, ThawAt: s.ThawAt, Spreads: s.Spreads,
			Connections: n.Established, ProtectedConnections: n.Protected, UnprotectedConnections: n.Unprotected,
			HalfOpen:         n.HalfOpen + connections.Workers.Pending[s.Key],
			Queued:           queuedOf(s, traffic),
			Accepted:         inTable.Connections + inWorkers.Connections,
			BytesIn:          inTable.FromClient + inWorkers.FromClient,
			BytesOut:         inTable.ToClient + inWorkers.ToClient,
			Refused:          r.reporterInputs.Refusals.countsOf(s.Name),
			Ended:            r.reporterInputs.Ends.countsOf(s.ID),
			ProtectionInputs: ProtectionInputs{Counts: n, Redundancy: s.Redundancy, IsTrying: triesServersThatAreDown(s), SlotConflicts: conflicts[s.ID]},
			Joins:            countJoins(r.reporterInputs.Joins, s.ID), Termination: string(s.Config.Front()), DuplicateWrites: inTable.DuplicateWrites,
			Turns: inTable.Turns, Drifts: inWorkers.Drifts, Responses: sumOfResponses(r.responses(s)...),
			Resync: r.resyncs.of(s.Name), AtFormerAddresses: r.countAtFormerAddresses(s.ID),
		}
		limit := r.reporterInputs.LagLimit(s.Service)
		service.LagLimitSeconds, service.IsLagLimitRaised = limit.Seconds(), limit > s.Config.Lag.Limit
		for _, each := range r.outcomes(s) {
			service.FailureCounts.add(each)
		}
		service.setProtection(protectionOf(s, n))
		out = append(out, service)
	}
	return out
}

// Servers returns the status of all servers, in the order of the configuration.
func (r *Reporter) Servers() (out []Server) {
	connections := r.inventory()
	waits := r.readCounters().Waits
	legs, primaries := map[uint16]int{}, map[uint16]int{}
	connections.CountByClass(func(c conn.Conn, n int) {
		if c.IsDetached {
			return
		}
		for i, leg := range c.Legs {
			if leg.Up {
				legs[leg.Server] += n
			}
			if i == c.Primary {
				primaries[leg.Server] += n
			}
		}
	})
	for _, s := range connections.Services {
		outcomes := r.outcomes(s)
		responses := r.responses(s)
		for i, server := range s.Servers {
			now := s.States[i]
			address, _ := server.Address.MarshalText() // it never fails
			// This comes before IsHealthy, so that a check that fails in between cannot confirm the previous result.
			awaitsCheck := now.CopyFrom != "" && !r.reporterInputs.IsConfirmed(s.Service, i, now.Since)
			out = append(out, Server{
				Service: s.Name, Name: server.Name, Address: string(address), HostName: server.HostName(),
				State: now.State, Reason: now.Reason, Since: now.Since, Healthy: r.reporterInputs.IsHealthy(s.Service, i),
				Legs: legs[server.ID], Primaries: primaries[server.ID], FailureCounts: outcomes[i], Responses: responses[i],
				AdminState: now.AdminState, CopyFrom: now.CopyFrom, AwaitsCheck: awaitsCheck, DataLoss: now.DataLoss,
				WaitSeconds: waits[server.ID].Time.Seconds(), IsLocal: r.reporterInputs.IsLocal(server.Address),
			})
		}
	}
	return out
}

// outcomes returns the outcomes of a service's servers.
func (r *Reporter) outcomes(s *state.Service) (all []FailureCounts) {
	sessions, _ := r.reporterInputs.Joins.Counters(s.ID) // without a session nothing is saved
	for _, server := range s.Servers {
		all = append(all, FailureCounts{SavedRequests: sessions.SavedRequests[server.ID], FailedConnections: r.reporterInputs.Ends.failedAt(server.ID)})
	}
	return all
}

// Findings returns why new connections fail now, and the services that cannot serve clients, have less protection than
// their configuration gives, have a slow server, or have the wrong number of legs for their clients.
func (r *Reporter) Findings() []Finding {
	connections := r.inventory()
	out := slices.Concat(Handshakes(connections), r.reporterInputs.Drops.Findings(), r.reporterInputs.ShardFindings(), workerFindings(connections.Workers))
	out = append(out, r.reporterInputs.Firewall.Findings()...)
	out = append(out, FullFindings(r.reporterInputs.Shortages.Recent())...)
	counted := r.count(connections)
	traffic := r.readCounters().Services
	for _, s := range connections.Services {
		n := counted[s.ID]
		out = append(out, findingsOf(s, protectionOf(s, n), n, traffic[s.ID].DuplicateWrites, countJoins(r.reporterInputs.Joins, s.ID))...)
		out = append(out, r.reporterInputs.Waits.findings(s.Service)...)
		if finding, ok := differingOptions(s, r.reporterInputs.IsLocal); ok {
			out = append(out, finding)
		}
	}
	return out
}

// findingsOf returns the findings that follow from a service's protection and numbers. Their kinds are Summed.
func findingsOf(s *state.Service, p Protection, n connCounts, writes uint64, joins *JoinCounts) (out []Finding) {
	if finding, ok := duplicateWrites(s, n, writes); ok {
		out = append(out, finding)
	}
	if finding, ok := findingOf(s, p, n); ok {
		out = append(out, finding)
	}
	if finding, ok := resumesDiffer(s, joins); ok {
		out = append(out, finding)
	}
	if finding, ok := streamsWithOneLeg(s, n); ok {
		out = append(out, finding)
	}
	return out
}

// Connections yields the connections whose handshake is complete, in no particular order. If the caller stops early, the remaining
// connections are not read.
func (r *Reporter) Connections(yield func(Connection) bool) {
	err := r.inventory().WithRemoved().Walk(func(c inventory.Connection) bool { return c.State == conn.StateOpening || yield(describe(c)) })
	if err != nil {
		r.reporterInputs.Log.Error("cannot list connections", "error", err)
	}
}

// describe describes a connection for operators.
func describe(c inventory.Connection) Connection {
	s := c.Service
	joins := c.Joins
	risk := c.Risk(inventory.AnyServer, inventory.NotMovedYet)
	out := Connection{
		ID: ConnectionID(c.ID), Service: s.Name, Client: c.Client.String(), Address: c.Destination.String(), Shard: int(c.Shard),
		In: c.FromClient, Out: c.ToClient, AgeMS: c.Age.Milliseconds(), Unanswered: c.AwaitsResponse(),
		IdleMS: c.Idle.Milliseconds(), SilenceMS: c.Silence.Milliseconds(),
		Protected: !risk.Exists(), Risk: risk.Kind.WithoutDetail(), Unprotected: risk.Sentence(), Unverified: risk.Kind.IsUnverified(),
		CannotJoin: joins.WhyCannotJoin(), JoinFailure: join.Reasons[joins.Failure], Joins: joins.Joins, Termination: string(s.Config.Front()),
	}
	if s.Config.IsFTP() {
		out.CannotJoin = "" // the worker logs in to another server whenever a command needs it
	}
	if s.Resumes() && out.Protected && !c.HasTwoLegs() {
		out.Resumes = "between requests"
		if joins.Resumable {
			out.Resumes = "safe request"
		}
		if joins.Resumable && joins.HasBegunResponse {
			out.Resumes = "safe request, if the other server sends the same bytes"
		}
	}
	if joins.Stage != join.NeedsNothing && out.CannotJoin == "" {
		out.AwaitsJoin = joins.WhyNotJoined()
	}
	if c.IsDetached {
		out.Legs = []Leg{}
		return out
	}
	for i, leg := range c.Legs {
		name := s.ServerOf(leg)
		if i == c.Primary {
			out.Primary = name
		}
		out.Legs = append(out.Legs, Leg{Server: name, Up: leg.Up})
	}
	return out
}

// addressesOf returns the value of Service.Addresses.
func addressesOf(s *state.Service) (all []string) {
	var ports []string
	for _, r := range s.Config.Ports {
		ports = append(ports, r.String())
	}
	for _, address := range s.Latest().Destinations {
		all = append(all, net.JoinHostPort(address.String(), strings.Join(ports, ",")))
	}
	return all
}
