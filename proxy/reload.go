package proxy

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"sttcp/proxy/catalog"
	"sttcp/proxy/conn"
	"sttcp/proxy/wait"
)

// This file looks after the connections that are older than the configuration.

// inheritFormer lets the servers that have left the configuration go on as they are in the data plane.
func (s *service) inheritFormer() {
	for _, server := range s.Former {
		s.former = append(s.former, s.c.datapath.ServerState(server.ID))
	}
}

// checkFormer checks the former servers of a stateless service while they have legs, until ctx ends. So their connections
// notice a loss of the machine.
func (s *service) checkFormer(ctx context.Context) {
	if len(s.Former) == 0 || s.Config.Stateful {
		return
	}
	var addrs []netip.AddrPort
	for _, server := range s.Former {
		addrs = append(addrs, s.Config.ServerAddr(server.Server))
	}
	hasLegs := func(server catalog.Server) bool { return s.c.datapath.Legs(server.ID) > 0 }
	isNeeded := func() bool { return slices.ContainsFunc(s.Former, hasLegs) }
	s.health.CheckPorts(ctx, addrs, isNeeded, func(i int, isUp bool) {
		s.c.loop.post(func() { s.noteFormerHealth(i, isUp) })
	})
}

// noteFormerHealth keeps an operator's drain or maint. It runs in the loop.
func (s *service) noteFormerHealth(i int, isUp bool) {
	switch {
	case isUp && s.former[i].IsFailing():
		s.c.datapath.Doubt(s.Former[i].ID)
		s.setFormer(i, conn.ServerUp)
	case !isUp && s.former[i] == conn.ServerUp:
		s.setFormer(i, conn.ServerDown)
	}
}

// evictFormer takes the legs from the former servers of stateful services, for which clients would otherwise wait. Call it when
// decisions without these servers are stored. It runs in the loop.
func (g *group) evictFormer() {
	for _, s := range g.services {
		for i, state := range s.former {
			if s.Config.Stateful && state != conn.ServerOut {
				s.setFormer(i, conn.ServerOut)
			}
		}
	}
}

func (s *service) setFormer(i int, to conn.ServerState) {
	s.former[i] = to
	if err := s.c.datapath.SetServer(s.Former[i].ID, to); err != nil {
		s.c.log.Error("failed to change the data plane's servers", "error", err)
	}
	s.group.recheckLater(s.ID)
	s.group.carryOut(nil)
}

// endRemovedStateful resets the connections of stateful services that have left the configuration. Nobody would decide about
// their servers, and they could write past a freeze.
func (c *Controller) endRemovedStateful(context.Context) {
	isRemoved := func(each conn.Conn) bool {
		return !each.IsDirect && c.service(each.Service) == nil && c.datapath.Serves(each.Service)
	}
	hasAny := false
	c.datapath.Census(func(each conn.Conn, _ int) { hasAny = hasAny || isRemoved(each) })
	if !hasAny {
		return
	}
	var sendErr error
	err := c.datapath.Connections(func(each conn.Conn) bool {
		if each.IsStateful && isRemoved(each) {
			sendErr = c.datapath.SendCommand(each.ID, conn.Command{Kind: conn.CommandKill})
		}
		return sendErr == nil
	})
	if err = errors.Join(err, sendErr); err != nil {
		c.log.Error("connections of a removed stateful service go on", "error", err)
	}
}

// dropEvery is the shortest interval at which dropSecondLegs looks for such legs.
const dropEvery = 500 * time.Millisecond

// dropSecondLegs drops the backups of services that have got legs: 1, until ctx ends. A takeover can bring further ones.
func (c *Controller) dropSecondLegs(ctx context.Context) {
	hasSurplus := func(each conn.Conn) bool {
		if !each.HasTwoLegs() || !c.datapath.Serves(each.Service) {
			return false
		}
		s := c.service(each.Service)
		return s != nil && s.Config.Legs == 1 && !s.Config.Stateful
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
