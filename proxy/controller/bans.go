package controller

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"sttcp/proxy/dataplane/intercept"
	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/types/conn"
)

const (
	// guardEvery is how often the daemon looks for its nftables table while a service depends on it. A reload of the host's firewall
	// removes the table, and the new clients of such a service then wait.
	guardEvery = 50 * time.Millisecond
	sweepEvery = 500 * time.Millisecond // the shortest interval between two sweeps
	// settleTime is how long after a change a connection of a refused client may still appear, such as one that a takeover replicates late.
	settleTime = 2 * time.Second
)

// banEnforcer resets the open connections of the clients that allow and deny refuse. Such connections date from before a reload, or a
// takeover has brought them from a gateway with other lists.
type banEnforcer struct {
	services serviceList // only the services whose lists may refuse a client
	roles    []*shardRole
	source   inventory.ConnSources
	log      *slog.Logger
	// loginTime is how long a previous daemon's worker may take to admit a client that it has accepted.
	loginTime time.Duration
}

// guardTable restores the nftables table soon after it was removed, until ctx ends.
func guardTable(ctx context.Context, h *hostNetwork) {
	for wait.Sleep(ctx, guardEvery) {
		if intercept.IsTableMissing() && h.restoreTable() != nil {
			wait.Sleep(ctx, inspectEvery) // inspectHost logs the error
		}
	}
}

// run sweeps after the start and after each takeover, until ctx ends.
func (b *banEnforcer) run(ctx context.Context) {
	until := time.Now().Add(settleTime + b.loginTime)
	standbys := b.standbys()
	for isDue := true; ; {
		began := time.Now()
		if isDue {
			if err := b.sweep(); err != nil {
				b.log.Error("connections of refused clients may still be open", "error", err)
			}
		}
		if !wait.Sleep(ctx, max(sweepEvery, 10*time.Since(began))) {
			return
		}
		hasChanged := !slices.Equal(standbys, b.standbys())
		standbys = b.standbys()
		if hasChanged && time.Until(until) < settleTime {
			until = time.Now().Add(settleTime)
		}
		isDue = began.Before(until)
	}
}

func (b *banEnforcer) standbys() (all []bool) {
	for _, r := range b.roles {
		all = append(all, r.isStandby.Load())
	}
	return all
}

func (b *banEnforcer) sweep() error {
	connections := b.source.Full(b.services.latest())
	inTable, tableErr := connections.KillInTable(func(c conn.Conn) bool {
		s := connections.Service(c.Service)
		return s != nil && !c.IsCheck && !s.Config.Access.Admits(c.Client.Addr())
	})
	banned := map[conn.ID]bool{}
	for _, c := range connections.Workers.Connections {
		s := b.services.withKey(c.ServiceKey)
		banned[c.ID] = s != nil && !s.Config.Access.Admits(c.Client.Addr())
	}
	inWorkers, workerErr := connections.KillInWorkers(func(id conn.ID) bool { return banned[id] })
	if n := inTable + inWorkers; n > 0 {
		b.log.Warn("reset the connections of clients that allow or deny refuses", "connections", n)
	}
	return errors.Join(tableErr, workerErr)
}
