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

// leftovers handles the connections that were opened under an earlier configuration. For removed servers, see former.go.
type leftovers struct {
	services   serviceList
	hasCluster bool
	plane      kernel
	log        *slog.Logger
}

// endStranded resets the connections that a reload has left unmanaged, because they could keep writing during a freeze. These
// are the connections of removed stateful services, those outside the first shard of a service that no longer spreads, and
// FTP connections that bypass the worker, such as those from before a change to protocol: ftp.
func (l leftovers) endStranded(context.Context) {
	isRemoved := func(each conn.Conn) bool { return l.services.withID(each.Service) == nil }
	isMisplaced := func(each conn.Conn) bool {
		s := l.services.withID(each.Service)
		if s == nil {
			return false
		}
		isInFormerShard := each.Shard > 0 && !s.Spreads
		return isInFormerShard || s.Config.IsFTP() // the worker's connections for FTP have the service's DirectID
	}
	hasAny := false
	l.plane.Census(func(each conn.Conn, _ int) { hasAny = hasAny || isRemoved(each) || isMisplaced(each) })
	if !hasAny {
		return
	}
	var sendErr error
	err := l.plane.Connections(func(each conn.Conn) bool {
		isStranded := each.IsStateful && isRemoved(each) || isMisplaced(each)
		if isStranded && !each.IsDirect && !each.IsForeign {
			sendErr = l.plane.SendCommand(each.ID, conn.Command{Kind: conn.CommandKill})
		}
		return sendErr == nil
	})
	if err = errors.Join(err, sendErr); err != nil {
		l.log.Error("connections that the configuration no longer permits go on", "error", err)
	}
}

// dropEvery is the shortest interval at which dropSecondLegs looks for such legs.
const dropEvery = 500 * time.Millisecond

// dropSecondLegs drops the backup legs of open connections after a reload has changed their service to `legs: 1`. It keeps
// running until ctx ends, because a takeover can bring more such connections.
func (l leftovers) dropSecondLegs(ctx context.Context) {
	hasSurplus := func(each conn.Conn) bool {
		if !each.HasTwoLegs() || each.IsForeign {
			return false
		}
		s := l.services.withID(each.Service)
		return s != nil && s.Config.Does().WritesTo == configs.OneServer
	}
	if !slices.ContainsFunc(l.services, func(s *service) bool { return s.Config.Legs == 1 }) {
		return
	}
	for {
		began, isDue := time.Now(), false
		l.plane.Census(func(each conn.Conn, _ int) { isDue = isDue || hasSurplus(each) })
		if !isDue && !l.hasCluster {
			return
		}
		if isDue {
			_ = l.plane.Connections(func(each conn.Conn) bool { // after an error, the next round tries again
				return !hasSurplus(each) || l.plane.SendCommand(each.ID, conn.Command{Kind: conn.CommandDropBackup}) == nil
			})
		}
		if !wait.Sleep(ctx, max(dropEvery, 10*time.Since(began))) {
			return
		}
	}
}
