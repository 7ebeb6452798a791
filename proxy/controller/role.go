package controller

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"sttcp/configs"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// role is this gateway's standing in one shard: whether it serves the shard, has its lease, and gets its packets. The Shard
// changes the role, and the other parts read it.
type role struct {
	cfg        *configs.Shard
	hasCluster bool
	election   Election // nil without a cluster
	arrival    arrival
	heard      hearing  // from the other nodes
	bulletin   bulletin // for the other nodes

	isStandby atomic.Bool // another gateway serves the shard; written by SetStandby
	hasLease  atomic.Bool // set by Lead, cleared by SetLease
}

// Election is the part of cluster.Election that a shard uses. The loop never calls these methods, so they may wait
// for a lock that a caller of the Shard holds.
type Election interface {
	// Store stores decisions on a majority of the voters. They take effect only after it has succeeded.
	Store(ctx context.Context, decisions []byte) error
	// IsReachedElsewhere reports whether another gateway reaches a server, as named by Unreached, and can take over.
	IsReachedElsewhere(server string) bool
	// Active returns the name of the active gateway, or "" if none is known.
	Active() string
	// Wake makes the election read AwaitsRoute now, and report it to the other gateways.
	Wake()
}

func newRole(cfg *configs.Shard, hasCluster bool, services []*catalog.Service, plane kernel, log *slog.Logger) *role {
	return &role{
		cfg: cfg, hasCluster: hasCluster, bulletin: bulletin{log: log},
		arrival: arrival{plane: plane, shard: uint8(cfg.Number), services: services, due: make(chan struct{}, 1)},
	}
}

func (r *role) number() uint8 { return uint8(r.cfg.Number) }

// part returns the shard's part of the service with an ID.
func (r *role) part(service uint16) conn.Part { return conn.PartIn(service, r.number()) }

// carries reports whether the shard gets connections of one of its services.
func (r *role) carries(s *catalog.Service) bool { return s.Spreads || r.cfg.Number == 0 }

// isReached reports whether the servers' packets to the shard reach this gateway, as far as it knows.
func (r *role) isReached() bool { return !r.isStandby.Load() && !r.arrival.isAwaited() }

// whereActive tells the operator of a standby which gateway takes the commands about the virtual IP.
func (r *role) whereActive() string {
	if active := r.election.Active(); active != "" {
		return fmt.Sprintf("%s is the active gateway of virtual IP %s; run the command there", active, r.cfg.Name)
	}
	return fmt.Sprintf("no gateway is active for virtual IP %s now; see sttcp status", r.cfg.Name)
}

// authority says which gateway decides about a group's servers.
type authority struct {
	firstShard *role // of the group's first service, and in a cluster of all its services
	isStateful bool  // the group has a stateful service
}

// leads reports whether this gateway has the lease to decide about the group's stateful services.
func (a authority) leads() bool { return a.firstShard.hasLease.Load() && a.isStateful }

// isPassive reports whether another gateway decides about the group's servers.
func (a authority) isPassive() bool {
	return a.firstShard.hasCluster && a.isStateful && !a.leads()
}

// hearing records what a gateway hears of the other nodes of a shard. The loop owns it.
type hearing struct {
	nodes map[string]bool // those that it hears now, by name
	// Another gateway has been serving from servedSince to servedUntil. servedUntil is zero while it still is.
	servedSince, servedUntil time.Time
}

// noteServing records whether another gateway serves now.
func (h *hearing) noteServing(isServing bool) {
	wasServing := !h.servedSince.IsZero() && h.servedUntil.IsZero()
	switch {
	case isServing && !wasServing:
		h.servedSince, h.servedUntil = time.Now(), time.Time{}
	case !isServing && wasServing:
		h.servedUntil = time.Now()
	}
}

// noticeTime is ample for a serving gateway to notice a restart, and to tell the standbys, and for these to notice its own death.
const noticeTime = 5 * time.Second

// wasServedAfter reports whether another gateway has served for long enough after a time to know of any restart until then.
func (h *hearing) wasServedAfter(t time.Time) bool {
	until := cmp.Or(h.servedUntil, time.Now())
	return !h.servedSince.IsZero() && until.Sub(t) > noticeTime && until.Sub(h.servedSince) > noticeTime
}
