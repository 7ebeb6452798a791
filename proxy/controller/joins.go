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

// joinRunner runs the joiner and carries its sessions from one daemon to the next. For other gateways, see replication.go.
type joinRunner struct {
	services serviceList
	plane    interface {
		recheckQueue
		pinnedMaps
	}
	log        *slog.Logger
	aggregated *logsum.Aggregator

	joiner      *join.Joiner
	checkpoints *checkpoint.Cache
	ports       health.PortChecks
}

// newJoinRunner completes config and creates the joiner for the services that have a session. Their IDs must already be assigned.
func newJoinRunner(config join.Config, services serviceList, plane fullDataplane, aggregated *logsum.Aggregator, log *slog.Logger) *joinRunner {
	j := &joinRunner{services: services, plane: plane, log: log, aggregated: aggregated}
	config.Plane = plane
	config.Services = services.where(func(s *service) bool { return s.Session != nil }).catalog()
	config.CheckPort = j.checkPort
	config.OnResult = j.logResult
	config.FlushTaps = func() { _ = plane.FlushEvents() } // the observer sees the same error and logs it
	config.Header = func(id uint16, client, destination netip.AddrPort) []byte {
		return services.withID(id).proxyHeader(client, destination)
	}
	j.joiner = join.New(config)
	j.checkpoints = checkpoint.NewCache(j.joiner, plane, config.Budget)
	return j
}

// checkPort is join.Config.CheckPort.
func (j *joinRunner) checkPort(id uint16, addr netip.AddrPort, answer func(conn.PortState)) {
	j.ports.Request(j.services.withID(id).health.Path(addr), answer)
}

// logResult is join.Config.OnResult.
func (j *joinRunner) logResult(r join.Result) {
	s := j.services.withID(r.Service)
	server := s.Latest().ServerName(r.Server)
	if r.Failure == "" {
		if !r.IsBalancing {
			j.aggregated.Add(logsum.Joins, "service", s.Name, "server", server)
		}
		return
	}
	attrs := []any{"service", s.Name, "server", server, "reason", r.Failure, "explanation", join.Reasons[r.Failure]}
	if r.Difference != "" {
		attrs = append(attrs, "difference", logsum.SampleValue(r.Difference))
	}
	j.aggregated.Add(logsum.FailedJoins, attrs...)
}

// run runs the joiner until ctx ends.
func (j *joinRunner) run(ctx context.Context) {
	j.joiner.Run(ctx)
	j.ports.Close()
}

// unstash loads the sessions that the previous daemon stashed. Call it before the observer starts, which feeds them the traffic that has
// accumulated in the ring buffer since.
func (j *joinRunner) unstash() {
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
func (j *joinRunner) continueSessions(shard *shardRole, services serviceList) {
	for _, s := range services {
		if err := j.checkpoints.Serve(shard.serviceShard(s.ID)); err != nil {
			j.log.Warn("open connections cannot get new legs", "service", s.Config.Name, "error", err)
		}
	}
}

// setStandby sets whether another gateway follows the sessions of a service shard.
func (j *joinRunner) setStandby(serviceShard conn.ServiceShard, standby bool) {
	if standby {
		j.checkpoints.StandBy(serviceShard, func() { j.joiner.SetStandby(serviceShard, true) })
	} else {
		j.joiner.SetStandby(serviceShard, false)
	}
}

// findIdleConnections makes the data plane report its idle HTTP connections after a crash has lost all sessions. Their
// sessions can be rebuilt without a checkpoint.
func (j *joinRunner) findIdleConnections() {
	for _, s := range j.services {
		counters, _ := j.joiner.Counters(s.ID)
		if !s.Config.Traits().RetriesReads || counters.Sessions > 0 {
			continue
		}
		if err := j.plane.Recheck(s.ID); err != nil {
			j.log.Warn("idle connections are not followed until their next requests", "service", s.Name, "error", err)
		}
	}
}

// joinStatus is the joiner's status, in which a standby's checkpoints are counted as its sessions.
type joinStatus struct {
	*join.Joiner
	checkpoints *checkpoint.Cache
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
