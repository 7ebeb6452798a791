package resync

import (
	"context"
	"fmt"
	"slices"

	"sttcp/cmd/admin"
	"sttcp/proxy/survey"
)

// position is a connection's ID with its byte counts, which show whether it has made progress.
type position struct{ id, in, out uint64 }

// resetStuck runs after a failed freeze, and resets the connections that would make every further freeze fail too.
//
// A freeze waits for all outstanding responses, and after a gateway's crash that wait may never end. The new gateway cannot
// know whether an idle connection has got its last response, and an FTP server may wait for minutes for a lost data
// connection. A connection counts as stuck only if it has blocked two freezes without carrying a byte in between, and the
// target's return would close it anyway.
func (a *attempt) resetStuck(ctx context.Context) error {
	v, err := a.readView(ctx)
	if err != nil {
		return err
	}
	if hasSession := v.service.Joins != nil; !hasSession {
		return nil // no connection can be joined, so each slow request would count as stuck
	}
	list, err := a.Gateway.Connections(ctx, admin.ConnFilter{Service: a.Service})
	if err != nil {
		return fmt.Errorf("list the connections: %w", err)
	}
	before := a.blockers
	a.blockers = nil
	for _, c := range list.Connections {
		canJoin := c.CannotJoin == "" && c.Risk != survey.Closing
		if !c.Unanswered || canJoin {
			continue
		}
		if now := (position{c.ID, c.In, c.Out}); !slices.Contains(before, now) {
			a.blockers = append(a.blockers, now)
			continue
		}
		a.log.Warn("resetting a stuck connection", "client", c.Client, "cannot_join", c.CannotJoin, "risk", c.Risk)
		if _, err := a.Gateway.Kill(ctx, admin.KillRequest{ConnFilter: admin.ConnFilter{Service: a.Service, Client: c.Client}}); err != nil {
			return fmt.Errorf("reset the connection of %s: %w", c.Client, err)
		}
	}
	return nil
}
