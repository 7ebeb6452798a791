package proxy

import (
	"context"
	"errors"
	"fmt"
	"time"

	"sttcp/proxy/catalog"
	"sttcp/proxy/conn"
	"sttcp/proxy/status"
)

// This file contains the order that makes one connection fail over.

const (
	protectionWait = 3 * time.Second  // limits the wait for a protected moment, such as the next boundary
	proofWait      = 10 * time.Second // limits the wait until the backup has sent all that the client has
	backupWait     = 5 * time.Second  // limits the wait for a new backup
)

var errEnded = errors.New("the connection has ended")

// FailOver drops the primary leg of a connection, and waits a while for a new backup. id is status.Connection.ID. The plane
// drops the leg only at a moment at which the proof is complete, and the backup keeps up and has answered a probe.
func (c *Controller) FailOver(ctx context.Context, id uint64) (status.Failover, error) {
	var conn surveyed
	err := c.eachSurveyed(c.services, func(each surveyed) {
		if status.ConnectionID(each.ID) == id {
			conn = each
		}
	})
	if err != nil {
		return status.Failover{}, err
	}
	s := conn.service
	if s == nil {
		return status.Failover{}, errEnded
	}
	if err := checkOffersFailover(s.Service, s.ServerOf(conn.Legs[conn.Primary])); err != nil {
		return status.Failover{}, fmt.Errorf("nothing has changed, because %w", err)
	}
	if err := c.awaitProtection(ctx, conn); err != nil {
		return status.Failover{}, fmt.Errorf("nothing has changed, because %w", err)
	}
	from, to, err := c.dropPrimary(ctx, s, conn.ID)
	if err != nil {
		return status.Failover{}, err
	}
	done := status.Failover{Service: s.Name, Client: conn.Client.String(), From: s.ServerName(from), To: s.ServerName(to)}
	ctx, cancel := context.WithTimeout(ctx, backupWait)
	defer cancel()
	_ = poll(ctx, func() bool { // after the timeout, the result says what the connection waits for
		done.Backup, done.AwaitsJoin, done.CannotJoin = c.newBackup(conn)
		return done.AwaitsJoin == ""
	})
	return done, nil
}

// checkOffersFailover returns why no connection of a service may leave its primary alone, and what to do instead.
func checkOffersFailover(s *catalog.Service, primary string) error {
	drain := fmt.Sprintf("`sttcp server drain %s/%s`", s.Name, primary)
	switch {
	case s.Config.Stateful:
		return fmt.Errorf("service %s is stateful, so its primary would miss this client's writes. All its connections fail over "+
			"together: %s does that, and makes the server stale", s.Name, drain)
	case s.Config.Legs == 1 && s.Config.HasSession():
		return fmt.Errorf("service %s has legs: 1, so there is no backup. %s moves its connections", s.Name, drain)
	case s.Config.Legs == 1:
		return fmt.Errorf("service %s has legs: 1, so there is no backup", s.Name)
	case s.Config.SSH != nil, s.FTP.IsUsed():
		return fmt.Errorf("its primary would miss this client's uploads, and become stale. "+
			"While nobody uploads, %s makes all connections fail over", drain)
	}
	return nil
}

// awaitProtection waits for a moment at which a connection risks nothing. It tolerates a disputed response, because the
// data plane waits for the verdict.
func (c *Controller) awaitProtection(ctx context.Context, conn surveyed) error {
	ctx, cancel := context.WithTimeout(ctx, protectionWait)
	defer cancel()
	for {
		now, exists := c.datapath.Lookup(conn.ID)
		if !exists {
			return errEnded
		}
		risk := conn.service.Risk(now, conn.joins, status.AnyServer, status.Disputed)
		if !risk.Exists() {
			return nil
		}
		if !sleep(ctx, pollEvery) {
			return fmt.Errorf("it is not protected: %s. What helps: %s", risk.Sentence(), risk.Remedy())
		}
	}
}

// dropPrimary sends the command FailOver until the plane has carried it out. It returns the IDs of the former primary's
// server and of the new one.
func (c *Controller) dropPrimary(ctx context.Context, s *status.ServiceState, id conn.ID) (from, to uint16, err error) {
	before, _ := c.datapath.Progress(id) // the loop notices if the connection has ended
	leg := before.Primary
	backup := s.ServerName(before.Legs[1-leg].Server)
	ctx, cancel := context.WithTimeout(ctx, proofWait)
	defer cancel()
	for {
		if err := c.datapath.SendCommand(id, conn.Command{Kind: conn.CommandFailOver, Leg: leg}); err != nil {
			return 0, 0, err
		}
		hasTime := sleep(ctx, pollEvery)
		now, exists := c.datapath.Progress(id)
		switch {
		case !exists:
			return 0, 0, errEnded
		case now.Primary != leg:
			return before.Legs[leg].Server, now.Legs[now.Primary].Server, nil
		case !now.Legs[1-leg].Up:
			return 0, 0, fmt.Errorf("it keeps its primary, because it has lost its backup %s; sttcp connections gives the reason", backup)
		case !hasTime:
			return 0, 0, fmt.Errorf("it keeps its primary, because the backup %s does not answer, or has never been level with it; "+
				"check sttcp servers, and repeat the command between two answers", backup)
		}
	}
}

// newBackup returns the last three fields of status.Failover for a connection that has failed over.
func (c *Controller) newBackup(conn surveyed) (backup, awaitsJoin, cannotJoin string) {
	joins := status.ReportOf(c.joiner, conn.service.Service, conn.Conn)
	now, exists := c.datapath.Progress(conn.ID) // after the report, so that it has a join that ends in between
	switch leg := now.Legs[1-now.Primary]; {
	case !exists || now.IsClosing:
		return "", "", "it has been closed since"
	case leg.Up:
		return conn.service.ServerName(leg.Server), "", ""
	case joins.WhyCannotJoin() != "":
		return "", "", joins.WhyCannotJoin()
	}
	return "", joins.WhyNotJoined(), ""
}
