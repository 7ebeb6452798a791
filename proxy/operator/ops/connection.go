package ops

import (
	"context"
	"errors"
	"fmt"
	"time"

	"sttcp/configs"
	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// This file contains the operations on individual connections.

const (
	protectionWait = 3 * time.Second  // limits the wait for a protected moment, such as the next boundary
	proofWait      = 10 * time.Second // limits the wait for the backup to send everything that the client has received
	backupWait     = 5 * time.Second  // limits the wait for a new backup
)

// ErrEnded means that a connection does not exist or no longer exists.
var ErrEnded = errors.New("the connection has ended")

// states returns the current state of all services.
func (r *Runner) states() (all []*state.Service) {
	for _, g := range r.groups {
		all = append(all, g.State()...)
	}
	return all
}

// Kill resets connections, both for the client and for the servers. Each ID is a status.Connection.ID. Kill returns when
// they are closed, or with an error after stepTimeout.
func (r *Runner) Kill(ctx context.Context, ids []uint64) error {
	chosen := map[uint64]bool{}
	for _, id := range ids {
		chosen[id] = true
	}
	isChosen := func(id conn.ID) bool { return chosen[status.ConnectionID(id)] }
	return awaitStep(ctx, "until the connections are closed", func() bool {
		connections := r.source.QuickInventory(r.states())
		inTable, tableErr := connections.KillInTable(func(c conn.Conn) bool { return isChosen(c.ID) })
		inWorkers, workerErr := connections.KillInWorkers(isChosen)
		return errors.Join(tableErr, workerErr) == nil && inTable+inWorkers == 0
	})
}

// FailOver drops the primary leg of a connection and waits a while for a new backup. id is status.Connection.ID. The data plane drops the
// leg only when the proof is complete and the backup is keeping up and has answered a probe.
func (r *Runner) FailOver(ctx context.Context, id uint64) (Failover, error) {
	var c inventory.Connection
	err := r.source.Full(r.states()).Walk(func(each inventory.Connection) bool {
		if status.ConnectionID(each.ID) == id && each.HasPrimary() {
			c = each
		}
		return c.Service == nil
	})
	if err != nil {
		return Failover{}, err
	}
	s := c.Service
	if s == nil {
		return Failover{}, ErrEnded
	}
	if err := checkOffersFailover(s.Service, s.ServerOf(c.Legs[c.Primary])); err != nil {
		return Failover{}, fmt.Errorf("nothing has changed, because %w", err)
	}
	if err := r.awaitProtection(ctx, c); err != nil {
		return Failover{}, fmt.Errorf("nothing has changed, because %w", err)
	}
	from, to, err := r.dropPrimary(ctx, c)
	if err != nil {
		return Failover{}, err
	}
	done := Failover{Service: s.Name, Client: c.Client.String(), From: s.ServerName(from), To: s.ServerName(to)}
	ctx, cancel := context.WithTimeout(ctx, backupWait)
	defer cancel()
	_ = wait.Poll(ctx, func() bool { // after a timeout, the result reports what the connection is waiting for
		done.Backup, done.AwaitsJoin, done.CannotJoin = r.newBackup(c)
		return done.AwaitsJoin == ""
	})
	return done, nil
}

// checkOffersFailover returns an error if the service does not allow a single connection to fail over on its own. The error suggests an
// alternative.
func checkOffersFailover(s *catalog.Service, primary string) error {
	drain := fmt.Sprintf("`sttcp server drain %s/%s`", s.Name, primary)
	switch does := s.Config.Traits(); {
	case does.WritesTo == configs.AllServers:
		return fmt.Errorf("service %s is stateful, so its primary would miss this client's writes. All its connections fail over "+
			"together: %s does that, and makes the server stale", s.Name, drain)
	case does.MovesOnDrain:
		return fmt.Errorf("service %s has legs: 1, so there is no backup. %s moves its connections", s.Name, drain)
	case does.WritesTo == configs.OneServer:
		return fmt.Errorf("service %s has legs: 1, so there is no backup", s.Name)
	case does.MirrorsFiles:
		return fmt.Errorf("its primary would miss this client's uploads, and become stale. "+
			"While nobody uploads, %s makes all connections fail over", drain)
	}
	return nil
}

// awaitProtection waits until a connection has no risk. It tolerates a comparison that is in progress, because the data plane waits for the
// result.
func (r *Runner) awaitProtection(ctx context.Context, c inventory.Connection) error {
	ctx, cancel := context.WithTimeout(ctx, protectionWait)
	defer cancel()
	for {
		now, exists := r.plane.Lookup(c.ID)
		if !exists {
			return ErrEnded
		}
		c.Conn = now
		risk := c.Risk(inventory.AnyServer, inventory.Disputed, inventory.Pending)
		if !risk.Exists() {
			return nil
		}
		if !wait.Sleep(ctx, wait.PollEvery) {
			return fmt.Errorf("it is not protected: %s. To fix it: %s", risk.Sentence(), risk.Remedy())
		}
	}
}

// dropPrimary sends the FailOver command until the data plane has carried it out. It returns the IDs of the old and the new primary server.
func (r *Runner) dropPrimary(ctx context.Context, c inventory.Connection) (from, to uint16, err error) {
	s, id := c.Service, c.ID
	before, _ := r.plane.Progress(id) // the loop notices if the connection has ended
	leg := before.Primary
	backup := s.ServerName(before.Legs[1-leg].Server)
	ctx, cancel := context.WithTimeout(ctx, proofWait)
	defer cancel()
	for {
		if err := r.plane.SendCommand(id, conn.ForLeg(conn.CommandFailOver, leg)); err != nil {
			return 0, 0, err
		}
		hasTime := wait.Sleep(ctx, wait.PollEvery)
		now, exists := r.plane.Progress(id)
		switch {
		case !exists:
			return 0, 0, ErrEnded
		case now.Primary != leg:
			return before.Legs[leg].Server, now.Legs[now.Primary].Server, nil
		case !now.Legs[1-leg].Up:
			return 0, 0, fmt.Errorf("it keeps its primary, because it has lost its backup %s; sttcp connections gives the reason", backup)
		case !hasTime:
			if err := r.awaitProtection(ctx, c); err != nil { // a disputed response may have turned out to differ
				return 0, 0, fmt.Errorf("nothing has changed, because %w", err)
			}
			return 0, 0, fmt.Errorf("it keeps its primary, because the backup %s does not answer, or has never caught up with it; "+
				"check sttcp servers, and repeat the command between two responses", backup)
		}
	}
}

// newBackup returns the last three fields of Failover for a connection that has failed over.
func (r *Runner) newBackup(c inventory.Connection) (backup, awaitsJoin, cannotJoin string) {
	joins := r.source.Report(c.Service, c.ID)
	now, exists := r.plane.Progress(c.ID) // after the report, so that a join that completes in between is seen
	switch leg := now.Legs[1-now.Primary]; {
	case !exists || now.IsClosing:
		return "", "", "it has since been closed"
	case leg.Up:
		return c.Service.ServerName(leg.Server), "", ""
	case joins.WhyCannotJoin() != "":
		return "", "", joins.WhyCannotJoin()
	}
	return "", joins.WhyNotJoined(), ""
}
