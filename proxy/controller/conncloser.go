package controller

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/types/conn"
)

const (
	closeFor = 3 * time.Second // after this time a sweep closes connections even if they are not idle
	// joinFor is how long a server's return waits for joins when none is succeeding. The logins were already replayed before the return
	// began.
	joinFor = 5 * time.Second
)

// connCloser closes the connections that have no leg to a given server. It closes each connection when it is idle, or after
// closeFor at the latest. It scans all connections, so it runs in its own goroutine, outside the loop.
type connCloser struct {
	services serviceList // of the group
	loop     *loop
	plane    interface {
		connReader
		commandSender
	}
	source inventory.ConnSources
	log    *slog.Logger
	name   string // of the server
	server int
	began  time.Time

	closed    inventory.ConnSummary
	wasClosed map[conn.ID]bool
}

// afterPromotion carries out the effect servers.CloseConnections.
func (co *connCloser) afterPromotion(ctx context.Context) {
	defer co.logResult()
	isStateful := func(s *state.Service) bool { return s.Config.Stateful }
	sparesNone := func(inventory.Connection) bool { return false }
	for {
		walkedAt := time.Now()
		left, err := co.walk(isStateful, sparesNone)
		isDone := left == 0 && err == nil
		if isDone || time.Since(co.began) > 2*closeFor || !inventory.Pause(ctx, walkedAt) {
			return
		}
	}
}

// duringReturn carries out the effect servers.JoinServer, while goesOn returns true. When a stale server returns, its services stay
// frozen until every connection has a leg to it. The joiner adds these legs (state.SwitchOn), and the sweep closes the
// connections that cannot get one. It spares pending joins as long as their number keeps falling.
func (co *connCloser) duringReturn(ctx context.Context, goesOn func() bool) {
	defer co.logResult()
	progressAt := time.Now()
	fewest := 0
	for goesOn() {
		walkedAt := time.Now()
		joining := 0
		_, err := co.walk(awaitsReturn, func(c inventory.Connection) bool {
			if !awaitsReturn(co.services[c.Service.Index].published.Load()) { // the freeze ended during the walk
				return true
			}
			// If the server has closed its new leg, it may have died. A health check then cancels the return.
			hasClosedLeg := slices.ContainsFunc(c.Legs, func(l conn.Leg) bool { return l.Up && l.Server == c.Service.Task.Server })
			mayJoin := inventory.WhyJoiningInFreeze(c) != "" || c.MayBeFollowedSoon() || hasClosedLeg
			if mayJoin && walkedAt.Sub(progressAt) < joinFor {
				joining++
				return true
			}
			return false
		})
		if joining > 0 && (fewest == 0 || joining < fewest) {
			progressAt = time.Now()
			fewest = joining
		}
		if err != nil || !inventory.Pause(ctx, walkedAt) {
			return
		}
	}
}

func awaitsReturn(s *state.Service) bool { return s.Task.Kind == state.SwitchOn }

// walk closes the connections that are due and not spared. It returns how many had no leg to the server, and logs its error.
func (co *connCloser) walk(covers func(*state.Service) bool, spares func(inventory.Connection) bool) (lacking int, err error) {
	co.loop.catchUp()
	var covered []*state.Service
	for _, s := range co.services.latest() {
		if covers(s) {
			covered = append(covered, s)
		}
	}
	err = co.source.Full(covered).Each(func(each inventory.Connection) {
		server := each.Service.Servers[co.server].ID
		if each.HasOpenLeg(server) {
			return
		}
		lacking++
		isDue := each.IsAtRest() || time.Since(co.began) > closeFor
		if !spares(each) && isDue {
			co.close(each, server)
		}
	})
	if err != nil {
		co.log.Error("cannot close connections without a leg to a server", "server", co.name, "error", err)
	}
	return lacking, err
}

// close resets a connection, unless the given server has joined it since the walk read its legs.
func (co *connCloser) close(c inventory.Connection, server uint16) {
	if now, exists := co.plane.Lookup(c.ID); exists && now.HasOpenLeg(server) {
		return
	}
	err := co.plane.SendCommand(c.ID, conn.Command{Kind: conn.CommandKill})
	if err == nil && !co.wasClosed[c.ID] { // after an error, the next walk tries again
		co.wasClosed[c.ID] = true
		co.closed.Add(c, c.Joins.WhyNotJoined())
	}
}

func (co *connCloser) logResult() {
	co.log.Info("closed connections without a leg to a server",
		"server", co.name, "connections", co.closed.Count())
}
