package controller

import (
	"context"
	"net/netip"
	"time"

	"sttcp/configs"
	"sttcp/proxy/protocol"
	"sttcp/proxy/streams/join"
	"sttcp/proxy/support/logsum"
	"sttcp/proxy/types/conn"
)

// newJoiner returns the joiner for the services that have a session. They must have their IDs.
func (c *Controller) newJoiner() *join.Joiner {
	config := join.Config{Plane: c.datapath, CheckPort: c.checkPortForJoiner, Budget: c.budget, OnResult: c.logJoin}
	config.Shortages = c.shortages
	config.Requests = c.requests
	config.FlushTaps = func() { _ = c.datapath.FlushEvents() } // the observer gets the same error, and logs it
	config.OnFailover = func(f conn.Failover) { c.observer.FailedOver(f) }
	config.Header = func(id uint16, client, destination netip.AddrPort) []byte {
		return c.service(id).proxyHeader(client, destination)
	}
	if c.cfg.Cluster != nil {
		config.TracksChanges = true
		config.ShardOf = c.datapath.ShardOf
		config.StandbysKnow = func(_ time.Time, id conn.ID) bool { return c.replication.isConfirmed(id) }
	}
	for _, s := range c.services {
		if s.Session != nil {
			config.Services = append(config.Services, s.Service)
		}
	}
	return join.New(config)
}

// proxyHeader returns the PROXY header of a new leg, or nil. A stand-in needs one too, to learn the client's address.
func (s *service) proxyHeader(client, destination netip.AddrPort) []byte {
	version := s.Config.ProxyProtocol
	if s.Config.HasStandIns() {
		version = configs.ProxyV2
	}
	return protocol.ClientHeader(version, client, destination)
}

// checkPortForJoiner is join.Config.CheckPort.
func (c *Controller) checkPortForJoiner(id uint16, addr netip.AddrPort, answer func(conn.PortState)) {
	c.joinPorts.Request(c.service(id).health.Path(addr), answer)
}

// logJoin is join.Config.OnResult.
func (c *Controller) logJoin(r join.Result) {
	s := c.service(r.Service)
	server := s.Latest().ServerName(r.Server)
	if r.Failure == "" {
		if !r.IsBalancing {
			c.sums.Add(logsum.Joins, "service", s.Name, "server", server)
		}
		return
	}
	attrs := []any{"service", s.Name, "server", server, "reason", r.Failure, "explanation", join.Reasons[r.Failure]}
	if r.Difference != "" {
		attrs = append(attrs, "difference", logsum.Example(r.Difference))
	}
	c.sums.Add(logsum.FailedJoins, attrs...)
}

// runJoiner runs the joiner until ctx ends.
func (c *Controller) runJoiner(ctx context.Context) {
	c.joiner.Run(ctx)
	c.joinPorts.Close()
}
