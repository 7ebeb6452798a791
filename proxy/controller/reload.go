package controller

import (
	"context"
	"errors"
	"slices"
	"time"

	"sttcp/configs"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// This file handles connections that were opened under an earlier configuration.

// formerServer is a server that was removed from the configuration, or the old address of a server whose host name has
// changed its address.
type formerServer struct {
	catalog.Server
	use        conn.ServerState
	stopChecks context.CancelFunc
}

// followFormer synchronizes s.former with the catalog. A newly removed server keeps the state that it has in the data plane.
// It runs in the loop, or before the loop starts.
func (s *service) followFormer() {
	latest := s.Latest().Former
	for id, former := range s.former {
		if !slices.ContainsFunc(latest, func(server catalog.Server) bool { return server.ID == id }) {
			former.stopChecks()
			delete(s.former, id)
		}
	}
	for _, server := range latest {
		if s.former[server.ID] == nil {
			ctx, stop := context.WithCancel(s.c.parts.ctx)
			former := &formerServer{Server: server, use: s.c.datapath.ServerState(server.ID), stopChecks: stop}
			s.former[server.ID] = former
			s.c.parts.start(func(context.Context) { s.checkFormer(ctx, former) })
		}
	}
}

// checkFormer keeps checking a removed server of a stateless service as long as it has connections, so that these connections
// notice if the machine fails. It runs until ctx ends.
func (s *service) checkFormer(ctx context.Context, former *formerServer) {
	if s.Config.Stateful {
		return
	}
	isNeeded := func() bool { return s.c.hasStarted.Load() && s.c.datapath.Legs(former.ID) > 0 }
	s.health.CheckPort(ctx, s.Config.ServerAddr(former.Server.Server), isNeeded, func(isUp bool) {
		s.c.loop.post(func() { s.noteFormerHealth(former, isUp) })
	})
}

// noteFormerHealth applies a health result to a removed server, without overriding an operator's drain or maint. It runs in
// the loop.
func (s *service) noteFormerHealth(former *formerServer, isUp bool) {
	switch {
	case s.former[former.ID] != former: // a host name has returned to its address
	case isUp && former.use.IsFailing():
		s.c.datapath.Doubt(former.ID)
		s.setFormer(former, conn.ServerUp)
	case !isUp && former.use == conn.ServerUp:
		s.setFormer(former, conn.ServerDown)
	}
}

// evictFormer drops the legs to removed servers in two cases: the service is stateful, so that clients would wait for the
// removed server; or it is a backup server that on_marked_up displaces. Call it once the decisions without these servers are
// stored. It runs in the loop.
func (g *group) evictFormer() {
	for _, s := range g.services {
		for _, former := range s.former {
			isDisplaced := former.Backup && !s.Config.HasOwnLegs() && g.machine.DisplacesBackups(s.Index) // see setServer
			if (s.Config.Stateful || isDisplaced) && former.use != conn.ServerOut {
				s.setFormer(former, conn.ServerOut)
			}
		}
	}
}

func (s *service) setFormer(former *formerServer, to conn.ServerState) {
	former.use = to
	if err := s.c.datapath.SetServer(former.ID, to); err != nil {
		s.c.log.Error("failed to change the data plane's servers", "error", err)
	}
	s.group.recheckLater(s.ID)
	s.group.carryOut(nil)
}

// endStranded resets the connections that a reload has left unmanaged, because they could keep writing during a freeze. These
// are the connections of removed stateful services, those outside the first shard of a service that no longer spreads, and
// FTP connections that bypass the worker, such as those from before a change to protocol: ftp.
func (c *Controller) endStranded(context.Context) {
	isRemoved := func(each conn.Conn) bool { return c.service(each.Service) == nil }
	isMisplaced := func(each conn.Conn) bool {
		s := c.service(each.Service)
		if s == nil {
			return false
		}
		isInFormerShard := each.Shard > 0 && !s.Spreads
		return isInFormerShard || s.Config.IsFTP() // the worker's connections for FTP have the service's DirectID
	}
	hasAny := false
	c.datapath.Census(func(each conn.Conn, _ int) { hasAny = hasAny || isRemoved(each) || isMisplaced(each) })
	if !hasAny {
		return
	}
	var sendErr error
	err := c.datapath.Connections(func(each conn.Conn) bool {
		isStranded := each.IsStateful && isRemoved(each) || isMisplaced(each)
		if isStranded && !each.IsDirect && !each.IsForeign {
			sendErr = c.datapath.SendCommand(each.ID, conn.Command{Kind: conn.CommandKill})
		}
		return sendErr == nil
	})
	if err = errors.Join(err, sendErr); err != nil {
		c.log.Error("connections that the configuration no longer permits go on", "error", err)
	}
}

// InUse returns the services that may have connections on any gateway. A service that spreads and encrypts towards its
// servers is always included, because other gateways do not replicate its connections.
func (c *Controller) InUse() (used []*catalog.Service) {
	hasConnections := c.datapath.ServicesInUse()
	for _, s := range c.services {
		mayHaveUnknown := s.Spreads && s.Config.EncryptsForServers()
		if mayHaveUnknown || slices.ContainsFunc(s.IDs(), func(id uint16) bool { return hasConnections[id] }) {
			used = append(used, s.Service)
		}
	}
	return used
}

// dropEvery is the shortest interval at which dropSecondLegs looks for such legs.
const dropEvery = 500 * time.Millisecond

// dropSecondLegs drops the backup legs of open connections after a reload has changed their service to `legs: 1`. It keeps
// running until ctx ends, because a takeover can bring more such connections.
func (c *Controller) dropSecondLegs(ctx context.Context) {
	hasSurplus := func(each conn.Conn) bool {
		if !each.HasTwoLegs() || each.IsForeign {
			return false
		}
		s := c.service(each.Service)
		return s != nil && s.Config.Does().WritesTo == configs.OneServer
	}
	if !slices.ContainsFunc(c.services, func(s *service) bool { return s.Config.Legs == 1 }) {
		return
	}
	for {
		began, isDue := time.Now(), false
		c.datapath.Census(func(each conn.Conn, _ int) { isDue = isDue || hasSurplus(each) })
		if !isDue && c.cfg.Cluster == nil {
			return
		}
		if isDue {
			_ = c.datapath.Connections(func(each conn.Conn) bool { // after an error, the next round tries again
				return !hasSurplus(each) || c.datapath.SendCommand(each.ID, conn.Command{Kind: conn.CommandDropBackup}) == nil
			})
		}
		if !wait.Sleep(ctx, max(dropEvery, 10*time.Since(began))) {
			return
		}
	}
}
