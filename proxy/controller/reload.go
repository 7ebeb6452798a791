package controller

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"sttcp/configs"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/types/conn"
)

// preReloadConns handles the connections that were opened under an earlier configuration. For removed servers, see removedservers.go.
type preReloadConns struct {
	services   serviceList
	hasCluster bool
	plane      interface {
		connReader
		commandSender
	}
	log *slog.Logger
}

// resetUnmanaged resets the connections that a reload has left unmanaged, because they could keep writing during a freeze. These
// are the connections of removed stateful services, those outside the first shard of a service that no longer spreads, and
// FTP connections that bypass the worker, such as those from before a change to protocol: ftp.
func (c preReloadConns) resetUnmanaged(context.Context) {
	isRemoved := func(each conn.Conn) bool { return c.services.withID(each.Service) == nil }
	isMisplaced := func(each conn.Conn) bool {
		s := c.services.withID(each.Service)
		if s == nil {
			return false
		}
		isInPrevShard := each.Shard > 0 && !s.Spreads
		return isInPrevShard || s.Config.IsFTP() // the worker's connections for FTP have the service's DirectID
	}
	hasAny := false
	c.plane.CountByClass(func(each conn.Conn, _ int) { hasAny = hasAny || isRemoved(each) || isMisplaced(each) })
	if !hasAny {
		return
	}
	var sendErr error
	err := c.plane.Connections(func(each conn.Conn) bool {
		isUnmanaged := each.IsStateful && isRemoved(each) || isMisplaced(each)
		if isUnmanaged && !each.IsDirect && !each.IsForeign {
			sendErr = c.plane.SendCommand(each.ID, conn.Command{Kind: conn.CommandKill})
		}
		return sendErr == nil
	})
	if err = errors.Join(err, sendErr); err != nil {
		c.log.Error("connections that the configuration no longer permits remain open", "error", err)
	}
}

// dropEvery is the shortest interval at which dropSecondLegs looks for such legs.
const dropEvery = 500 * time.Millisecond

// dropSecondLegs drops the backup legs of open connections after a reload has changed their service to `legs: 1`. It keeps
// running until ctx ends, because a takeover can bring more such connections.
func (c preReloadConns) dropSecondLegs(ctx context.Context) {
	hasSurplus := func(each conn.Conn) bool {
		if !each.HasTwoLegs() || each.IsForeign {
			return false
		}
		s := c.services.withID(each.Service)
		return s != nil && s.Config.Traits().WritesTo == configs.OneServer
	}
	if !slices.ContainsFunc(c.services, func(s *service) bool { return s.Config.Legs == 1 }) {
		return
	}
	for {
		began, isDue := time.Now(), false
		c.plane.CountByClass(func(each conn.Conn, _ int) { isDue = isDue || hasSurplus(each) })
		if !isDue && !c.hasCluster {
			return
		}
		if isDue {
			_ = c.plane.Connections(func(each conn.Conn) bool { // after an error, the next round tries again
				return !hasSurplus(each) || c.plane.SendCommand(each.ID, conn.Command{Kind: conn.CommandDropBackup}) == nil
			})
		}
		if !wait.Sleep(ctx, max(dropEvery, 10*time.Since(began))) {
			return
		}
	}
}
