package resync

import (
	"context"
	"fmt"
	"slices"

	"sttcp/cmd/admin"
	"sttcp/proxy/survey"
)

// position is how far a connection has come.
type position struct{ id, in, out uint64 }

// resetStuck is called after a failed freeze. It resets the connections that would prevent each further freeze too.
//
// After a gateway's crash, its successor cannot know whether an idle connection has got its last response, and an FTP server may wait for
// minutes for a data connection that the crash has ended. A connection counts as stuck only if it has prevented two freezes
// without carrying a byte between them, and if the target's return would close it anyway.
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
