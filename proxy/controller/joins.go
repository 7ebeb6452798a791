package controller

import (
	"context"
	"log/slog"
	"net/netip"

	"sttcp/proxy/servers/health"
	"sttcp/proxy/streams/checkpoint"
	"sttcp/proxy/streams/join"
	"sttcp/proxy/support/logsum"
	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

// joins runs the joiner, and carries its sessions from one daemon to the next. For other gateways, see replication.go.
type joins struct {
	services serviceList
	plane    kernel
	log      *slog.Logger
	sums     *logsum.Log

	joiner      *join.Joiner
	checkpoints *checkpoint.Keeper
	ports       health.PortChecks
}

// newJoins completes config, and makes the joiner for the services that have a session. They must have their IDs.
func newJoins(config join.Config, services serviceList, plane kernel, sums *logsum.Log, log *slog.Logger) *joins {
	j := &joins{services: services, plane: plane, log: log, sums: sums}
	config.Plane = plane
	config.Services = services.where(func(s *service) bool { return s.Session != nil }).catalog()
	config.CheckPort = j.checkPort
	config.OnResult = j.logResult
	config.FlushTaps = func() { _ = plane.FlushEvents() } // the observer gets the same error, and logs it
	config.Header = func(id uint16, client, destination netip.AddrPort) []byte {
		return services.withID(id).proxyHeader(client, destination)
	}
	j.joiner = join.New(config)
	j.checkpoints = checkpoint.NewKeeper(j.joiner, plane, config.Budget)
	return j
}

// checkPort is join.Config.CheckPort.
func (j *joins) checkPort(id uint16, addr netip.AddrPort, answer func(conn.PortState)) {
	j.ports.Request(j.services.withID(id).health.Path(addr), answer)
}

// logResult is join.Config.OnResult.
func (j *joins) logResult(r join.Result) {
	s := j.services.withID(r.Service)
	server := s.Latest().ServerName(r.Server)
	if r.Failure == "" {
		if !r.IsBalancing {
			j.sums.Add(logsum.Joins, "service", s.Name, "server", server)
		}
		return
	}
	attrs := []any{"service", s.Name, "server", server, "reason", r.Failure, "explanation", join.Reasons[r.Failure]}
	if r.Difference != "" {
		attrs = append(attrs, "difference", logsum.Example(r.Difference))
	}
	j.sums.Add(logsum.FailedJoins, attrs...)
}

// run runs the joiner until ctx ends.
func (j *joins) run(ctx context.Context) {
	j.joiner.Run(ctx)
	j.ports.Close()
}

// unstash loads the sessions that the previous daemon has stashed. Call it before the observer starts, which feeds
// them the traffic that has accumulated in the ring buffer since.
func (j *joins) unstash() {
	var stash replica.Reader
	err := j.plane.Unstash(func(encoded []byte) error {
		batch, err := stash.Decode(encoded)
		if err == nil {
			j.checkpoints.Apply(batch)
		}
		return err
	})
	if err != nil {
		j.log.Warn("open connections cannot get new legs", "error", err)
	}
}

// continueSessions makes the joiner follow a shard's connections from their checkpoints.
func (j *joins) continueSessions(shard *role, services serviceList) {
	for _, s := range services {
		if err := j.checkpoints.Serve(shard.part(s.ID)); err != nil {
			j.log.Warn("open connections cannot get new legs", "service", s.Config.Name, "error", err)
		}
	}
}

// setStandby sets whether another gateway follows the sessions of a part.
func (j *joins) setStandby(part conn.Part, standby bool) {
	if standby {
		j.checkpoints.StandBy(part, func() { j.joiner.SetStandby(part, true) })
	} else {
		j.joiner.SetStandby(part, false)
	}
}

// findIdleConnections makes the data plane report its idle HTTP connections after a crash has lost all sessions. Their
// sessions can be rebuilt without a checkpoint.
func (j *joins) findIdleConnections() {
	for _, s := range j.services {
		counters, _ := j.joiner.Counters(s.ID)
		if !s.Config.Does().RetriesReads || counters.Sessions > 0 {
			continue
		}
		if err := j.plane.Recheck(s.ID); err != nil {
			j.log.Warn("idle connections are not followed until their next requests", "service", s.Name, "error", err)
		}
	}
}

// joinStatus is the joiner's status, in which a standby's checkpoints count as its sessions.
type joinStatus struct {
	*join.Joiner
	checkpoints *checkpoint.Keeper
	services    serviceList
}

func (s joinStatus) Counters(service uint16) (join.Counters, bool) {
	counters, hasSession := s.Joiner.Counters(service)
	if hasSession && s.services.withID(service).Spreads { // other gateways' sessions would hide connections here that have none
		return counters, true
	}
	checkpoints, size := s.checkpoints.Count(service)
	counters.Sessions += checkpoints
	counters.JournalBytes += size
	return counters, hasSession
}
