package spread

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"sttcp/cmd/admin"
	"sttcp/proxy/operator/ops"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers/state"
)

// peerFacingBackend is this gateway as other nodes see it. It hides the connections of virtual IPs without spread.
type peerFacingBackend struct {
	Node
	b *Backend
}

func (p peerFacingBackend) Connections(yield func(status.Connection) bool) {
	for c := range p.b.ownConnections {
		isVisible := p.b.isShared(c.Service) || c.Service == state.Removed.Name
		if isVisible && !yield(c) {
			return
		}
	}
}

// localNode is a node with all its own connections.
type localNode peerFacingBackend

func (n localNode) Connections(yield func(status.Connection) bool) { n.b.ownConnections(yield) }

func (b *Backend) ownTable() admin.ConnectionTable { return admin.TableOf(localNode{b.own, b}) }

// ownConnections yields this node's connections, with Gateway set to this node's name.
func (b *Backend) ownConnections(yield func(status.Connection) bool) {
	if b.isWitness() {
		return
	}
	b.own.Connections(func(c status.Connection) bool {
		c.Gateway = b.self
		return yield(c)
	})
}

// sampleSize is how many connections each other gateway contributes to the status page.
const sampleSize = 100

func sample(all iter.Seq[status.Connection]) (some []status.Connection) {
	for c := range all {
		some = append(some, c)
		if len(some) == sampleSize {
			break
		}
	}
	return some
}

// Connections yields some connections of each other gateway, and then all of this gateway's connections. Only the status page uses it.
func (b *Backend) Connections(yield func(status.Connection) bool) {
	gateways, hangUp := b.quickPeerSet()
	defer hangUp()
	for _, r := range gateways.ask(request{Sample: true}) {
		for _, c := range r.Connections.Connections {
			if !yield(c) {
				return
			}
		}
	}
	b.ownConnections(yield)
}

// Kill resets connections of this gateway only, because connection IDs are local to a gateway.
func (b *Backend) Kill(ctx context.Context, ids []uint64) error { return b.own.Kill(ctx, ids) }

// FailOver makes a connection of this gateway continue with its backup server.
func (b *Backend) FailOver(ctx context.Context, id uint64) (ops.Failover, error) {
	return b.own.FailOver(ctx, id)
}

// peerSetFor returns the gateways that can have connections which match a filter.
func (b *Backend) peerSetFor(ctx context.Context, f admin.ConnFilter) *peerSet {
	if f.Service == state.Removed.Name {
		return b.newPeerSet(ctx, b.shardsOf(b.services...))
	}
	return b.newPeerSet(ctx, b.shardsOf(b.named(f.Service)...))
}

// List implements admin.ConnectionTable.
func (b *Backend) List(ctx context.Context, f admin.ConnFilter) (admin.Connections, error) {
	ctx, hangUp := context.WithCancel(ctx)
	defer hangUp()
	gateways := b.peerSetFor(ctx, f)
	all, err := b.ownTable().List(ctx, f)
	if err != nil {
		return all, err
	}
	for _, r := range gateways.ask(request{List: &f}) {
		all.Merge(r.Connections)
	}
	if gap := gateways.Gap(); gap != nil {
		all.Unknown = gap.Error()
	}
	return all, nil
}

// ResetAll implements admin.ConnectionTable.
func (b *Backend) ResetAll(ctx context.Context, f admin.ConnFilter) (int, error) {
	ctx, hangUp := context.WithCancel(ctx)
	defer hangUp()
	gateways := b.peerSetFor(ctx, f)
	reset, err := b.ownTable().ResetAll(ctx, f)
	if err != nil {
		return reset, err
	}
	for _, r := range gateways.ask(request{ResetAll: &f}) {
		reset += r.Reset
		err = errors.Join(err, r.err())
	}
	if gap := errors.Join(err, gateways.Gap()); gap != nil {
		return reset, fmt.Errorf("%d connections were reset, but it is unknown whether others remain: %w", reset, gap)
	}
	return reset, nil
}

// Reset implements admin.ConnectionTable.
func (b *Backend) Reset(ctx context.Context, c status.Connection) error {
	if c.Gateway == b.self {
		return b.ownTable().Reset(ctx, c)
	}
	_, err := b.delegate(ctx, c.Gateway, request{Reset: &c}, nil)
	return err
}

// DropPrimary implements admin.ConnectionTable.
func (b *Backend) DropPrimary(ctx context.Context, c status.Connection) (ops.Failover, error) {
	if c.Gateway == b.self {
		return b.ownTable().DropPrimary(ctx, c)
	}
	r, err := b.delegate(ctx, c.Gateway, request{FailOver: &c}, nil)
	return r.Failover, err
}
