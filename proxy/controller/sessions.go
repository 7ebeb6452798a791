package controller

import (
	"errors"

	"sttcp/proxy/streams/checkpoint"
	"sttcp/proxy/streams/join"
	"sttcp/takeover/replica"
)

// This file carries sessions from one daemon to the next. For other gateways, see standbys.go.

// restoreSessions loads the sessions that the previous daemon has stashed. Call it before the observer starts, which feeds
// them the traffic that has accumulated in the ring buffer since.
func (c *Controller) restoreSessions() {
	var stash replica.Reader
	err := c.datapath.Unstash(func(encoded []byte) error {
		batch, err := stash.Decode(encoded)
		if err == nil {
			c.checkpoints.Apply(batch)
		}
		return err
	})
	if err != nil {
		c.log.Warn("open connections cannot get new legs", "error", err)
	}
	for _, shard := range c.shards {
		if !shard.isStandby.Load() {
			shard.continueSessions()
		}
	}
	c.hasSessions = true
	c.findIdleConnections()
}

// findIdleConnections makes the data plane report its idle HTTP connections after a crash has lost all sessions. Their
// sessions can be rebuilt without a checkpoint.
func (c *Controller) findIdleConnections() {
	for _, s := range c.services {
		counters, _ := c.joiner.Counters(s.ID)
		if !s.Config.Does().RetriesReads || counters.Sessions > 0 {
			continue
		}
		if err := c.datapath.Recheck(s.ID); err != nil {
			c.log.Warn("idle connections are not followed until their next requests", "service", s.Name, "error", err)
		}
	}
}

// leavePlane closes the datapath, and leaves the connections and their sessions to the next daemon.
func (c *Controller) leavePlane() error {
	var err error
	if c.hasSessions { // otherwise those of the former daemon are still there
		err = c.datapath.Stash(c.checkpoints.All())
	}
	return errors.Join(err, c.datapath.Close())
}

// joinStatus is the joiner's status, in which a standby's checkpoints count as its sessions.
type joinStatus struct {
	*join.Joiner
	checkpoints *checkpoint.Keeper
	service     func(id uint16) *service
}

func (s joinStatus) Counters(service uint16) (join.Counters, bool) {
	counters, hasSession := s.Joiner.Counters(service)
	if hasSession && s.service(service).Spreads { // other gateways' sessions would hide connections here that have none
		return counters, true
	}
	checkpoints, size := s.checkpoints.Count(service)
	counters.Sessions += checkpoints
	counters.JournalBytes += size
	return counters, hasSession
}
