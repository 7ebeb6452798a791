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

// shardRole is this gateway's role in one shard: whether it serves the shard, holds its lease and receives its packets. The Shard changes
// the role, and the other parts read it.
type shardRole struct {
	cfg               *configs.Shard
	hasCluster        bool
	election          Election // nil without a cluster
	convergence       routeConvergence
	heard             peerLiveness      // from the other nodes
	decisionPublisher decisionPublisher // for the other nodes

	isStandby atomic.Bool // another gateway serves the shard; written by SetStandby
	hasLease  atomic.Bool // set by Lead, cleared by SetLease
}

// Election is the part of cluster.ShardElection that a shard uses. The loop never calls these methods, so they may wait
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

func newShardRole(cfg *configs.Shard, hasCluster bool, services []*catalog.Service, plane dataplaneRoleSetter, log *slog.Logger) *shardRole {
	return &shardRole{
		cfg: cfg, hasCluster: hasCluster, decisionPublisher: decisionPublisher{log: log},
		convergence: routeConvergence{plane: plane, shard: uint8(cfg.Number), services: services, due: make(chan struct{}, 1)},
	}
}

func (r *shardRole) number() uint8 { return uint8(r.cfg.Number) }

// serviceShard returns the shard's part of the given service.
func (r *shardRole) serviceShard(service uint16) conn.ServiceShard {
	return conn.ServiceShardIn(service, r.number())
}

// carries reports whether the shard handles connections of the given service.
func (r *shardRole) carries(s *catalog.Service) bool { return s.Spreads || r.cfg.Number == 0 }

// isReached reports whether the servers' packets to the shard reach this gateway, as far as it knows.
func (r *shardRole) isReached() bool { return !r.isStandby.Load() && !r.convergence.isAwaited() }

// whereActive returns a hint that tells the operator of a standby which gateway accepts commands for the virtual IP.
func (r *shardRole) whereActive() string {
	if active := r.election.Active(); active != "" {
		return fmt.Sprintf("%s is the active gateway of virtual IP %s; run the command there", active, r.cfg.Name)
	}
	return fmt.Sprintf("no gateway is active for virtual IP %s at the moment; see sttcp status", r.cfg.Name)
}

// groupLeadership determines which gateway decides about a group's servers.
type groupLeadership struct {
	firstShard *shardRole // of the group's first service, and in a cluster of all its services
	isStateful bool       // the group has a stateful service
}

// leads reports whether this gateway has the lease to decide about the group's stateful services.
func (l groupLeadership) leads() bool { return l.firstShard.hasLease.Load() && l.isStateful }

// isPassive reports whether another gateway decides about the group's servers.
func (l groupLeadership) isPassive() bool {
	return l.firstShard.hasCluster && l.isStateful && !l.leads()
}

// peerLiveness records which other nodes of a shard this gateway hears from. The loop owns it.
type peerLiveness struct {
	nodes map[string]bool // the nodes that it currently hears from, by name
	// Another gateway has been serving from servedSince to servedUntil. servedUntil is zero while it still is.
	servedSince, servedUntil time.Time
}

// recordServing records whether another gateway serves now.
func (l *peerLiveness) recordServing(isServing bool) {
	wasServing := !l.servedSince.IsZero() && l.servedUntil.IsZero()
	switch {
	case isServing && !wasServing:
		l.servedSince, l.servedUntil = time.Now(), time.Time{}
	case !isServing && wasServing:
		l.servedUntil = time.Now()
	}
}

// noticeTime is long enough for a serving gateway to detect a server's restart and tell the standbys, or for the standbys to detect that
// the gateway has died.
const noticeTime = 5 * time.Second

// wasServedAfter reports whether another gateway kept serving for long enough after t to have detected any restart before t.
func (l *peerLiveness) wasServedAfter(t time.Time) bool {
	until := cmp.Or(l.servedUntil, time.Now())
	return !l.servedSince.IsZero() && until.Sub(t) > noticeTime && until.Sub(l.servedSince) > noticeTime
}
