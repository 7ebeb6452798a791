package proxy

import (
	"context"
	"time"

	"sttcp/proxy/conn"
	"sttcp/proxy/servers"
	"sttcp/proxy/status"
)

// joinFor is how long a return waits for joins while none of them succeeds. The logins were replayed before it began.
const joinFor = 5 * time.Second

// serverReturn is the work on the connections while a stale server returns. The group keeps its stateful services frozen
// until no connection lacks the server, and the Joiner switches the new legs on (see steerJoiner).
type serverReturn struct {
	group  *group
	state  *servers.Group // that has requested it
	server int

	done   chan struct{}    // closed when the server is in sync, or the return is cancelled
	closed status.Remainder // the connections that the server could not join; read it after done
}

// startReturn carries out the effect servers.Join. It runs in the loop; another goroutine does the work.
func (c *Controller) startReturn(g *group, server int) {
	r := &serverReturn{group: g, state: g.state, server: server, done: make(chan struct{})}
	g.lastReturn = r
	c.loop.start(func(ctx context.Context) {
		defer close(r.done)
		c.closeUnjoined(ctx, r)
		c.log.Info("closed connections without a leg at a server", "server", g.name(server), "connections", r.closed.Count())
	})
}

func (r *serverReturn) hasEnded() bool {
	select {
	case <-r.done:
		return true
	default:
		return false
	}
}

// closeUnjoined closes the connections that a returning server cannot join, until the return has ended. It closes each one
// when it is idle, but at the latest after closeFor.
func (c *Controller) closeUnjoined(ctx context.Context, r *serverReturn) {
	goesOn := c.inLoop(func() bool {
		isLatest := r.group.lastReturn == r && r.group.state == r.state
		return isLatest && r.state.Returning() == r.server && !c.isPassive(r.group)
	})
	wasClosed := map[conn.ID]bool{}
	began, progressAt, fewest := time.Now(), time.Now(), 0
	for goesOn() {
		joining, walkedAt := 0, time.Now()
		err := c.eachSurveyed(r.group.statefulServices(), func(connection surveyed) {
			mayJoin := whyJoiningInFreeze(connection) != "" || connection.mayBeFollowedSoon()
			switch {
			case hasOpenLeg(connection.Conn, connection.service.Servers[r.server].ID):
			case mayJoin && walkedAt.Sub(progressAt) < joinFor:
				joining++
			case connection.hasJustJoined(c, r.server):
			case isAtRest(connection.Conn) || time.Since(began) > closeFor:
				if c.datapath.SendCommand(connection.ID, conn.Command{Kind: conn.CommandKill}) == nil && !wasClosed[connection.ID] {
					wasClosed[connection.ID] = true
					r.closed.Add(connection.service.Name, connection.joins.WhyNotJoined(), connection.Client)
				}
			}
		})
		if err != nil {
			c.log.Error("cannot close connections without a leg at a server", "server", r.group.name(r.server), "error", err)
			return
		}
		if joining > 0 && (fewest == 0 || joining < fewest) {
			progressAt, fewest = time.Now(), joining
		}
		if !pauseAfterWalk(ctx, walkedAt) {
			return
		}
	}
}

// hasJustJoined reports whether a server has joined the connection after the walk has read its legs.
func (conn surveyed) hasJustJoined(c *Controller, server int) bool {
	now, exists := c.datapath.Lookup(conn.ID)
	return exists && hasOpenLeg(now, conn.service.Servers[server].ID)
}
