package controller

import (
	"fmt"
	"slices"
	"time"

	"sttcp/proxy/operator/status"
	"sttcp/proxy/operator/survey"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/types/catalog"
)

// Reporter returns the reporter of the gateway's status. It never waits for the loop.
func (c *Controller) Reporter() *status.Reporter {
	return status.NewReporter(status.Gateway{
		Source: c.source(),
		States: func() []*state.Service { return latestOf(c.services) },
		IsHealthy: func(s *catalog.Service, server int) bool {
			return !c.service(s.ID).health.IsDown(server)
		},
		IsConfirmed: func(s *catalog.Service, server int, since time.Time) bool {
			return c.service(s.ID).health.IsConfirmed(server, since)
		},
		ShardFindings: c.shardFindings,
		BlockedPaths:  c.blockedPaths, SlotConflicts: c.datapath.Conflicts,
		Counters: c.datapath.Counters, Ends: c.ends, Drops: c.drops, Waits: &c.waits, Shortages: c.shortages, Log: c.log,
	})
}

// shardFindings implements status.Gateway.ShardFindings.
func (c *Controller) shardFindings() []status.Finding {
	var late []status.Finding
	for _, shard := range c.cfg.Shards() {
		late = append(late, c.shards[shard.Name].routeFindings()...)
	}
	late = slices.Compact(late) // the shards of a virtual IP have the same text
	return slices.Concat(late, c.conflictFindings())
}

// conflictFindings returns a finding for each service of which this gateway lacks connections.
func (c *Controller) conflictFindings() (all []status.Finding) {
	const text = "a takeover would reset %d connections of service %s, because connections from before a change of the shards have " +
		"used their slots: wait until they have ended before you stop a gateway"
	conflicts := c.datapath.Conflicts()
	for _, s := range c.services {
		if n := conflicts[s.ID]; n > 0 {
			all = append(all, status.Finding{Kind: status.SlotConflict, Service: s.Name, Text: fmt.Sprintf(text, n, s.Name)})
		}
	}
	return all
}

// source returns the parts that know about connections.
func (c *Controller) source() survey.Source {
	return survey.Source{Table: c.datapath, Workers: c.workers.Supervisor, Joins: joinStatus{c.joiner, c.checkpoints, c.service}}
}
