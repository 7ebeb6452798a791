package spread

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"sttcp/cmd/admin"
	"sttcp/cmd/sttcp/internal/lists"
	"sttcp/proxy/operator/ops"
	"sttcp/proxy/servers"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/types/catalog"
)

// errWitness is returned when a witness receives a command that is not about a virtual IP with spread.
var errWitness = errors.New("this node is a witness, and knows only the virtual IPs with spread; check the name, or use a gateway")

// Run executes a command about a server or a service. With spread, it forwards the command to the gateway that serves the
// first shard, because that gateway decides about the servers.
func (b *Backend) Run(ctx context.Context, o ops.Operation) (ops.Outcome, error) {
	decider := b.self
	if s := lists.Find(b.services, o.Names); s != nil && s.VIP.Spread {
		decider = b.shard(s.VIP.Name).Active
	}
	switch {
	case decider == "":
		return ops.Outcome{}, fmt.Errorf("%s %s: nothing has changed, because the first shard's gateway is unknown; see sttcp status",
			o.Action, o.Name)
	case decider != b.self:
		r, err := b.delegate(ctx, decider, request{Run: &o}, o.Progress)
		return r.Outcome, err
	case b.isWitness():
		return ops.Outcome{}, errWitness
	}
	return b.runHere(ctx, o)
}

func (b *Backend) runHere(ctx context.Context, o ops.Operation) (ops.Outcome, error) {
	ctx, hangUp := context.WithCancel(ctx)
	defer hangUp()
	o.Call = func(services []*catalog.Service) ops.PeerGateways { return b.newPeerSet(ctx, b.shardsOf(services...)) }
	return b.own.Run(ctx, o)
}

// run executes a command that another node has forwarded. It never forwards the command again, which could cause a loop.
func (r *responder) run(ctx context.Context, o ops.Operation, progress func([]byte)) (ops.Outcome, error) {
	if !slices.Contains(servers.Actions, o.Action) {
		return ops.Outcome{}, fmt.Errorf("gateway %s: %w", r.b.self, errUnknownRequest)
	}
	o.Progress = func(news ops.Progress) {
		encoded, _ := json.Marshal(news) // cannot fail: it contains only strings
		progress(encoded)
	}
	outcome, err := r.b.runHere(ctx, o)
	if err == nil || outcome.Unfinished {
		r.b.log.Info("command executed", "name", o.Name, "op", o.Action, "node", r.caller)
	}
	return outcome, err
}

// newsTimeout limits how long Switchover waits for this node to learn the result of a switchover between two other gateways.
const newsTimeout = 2 * time.Second

// Switchover asks the gateway that serves a shard to hand it over.
func (b *Backend) Switchover(o admin.SwitchoverRequest) error {
	shard := b.shard(o.VIP)
	isOrdinary := shard.ShardOf == ""
	switch {
	case isOrdinary && b.isWitness():
		return errWitness
	case isOrdinary:
		return b.own.Switchover(o)
	case o.Rebalance:
		return b.rebalance(o)
	case shard.Active == "":
		return fmt.Errorf("shard %s has no known gateway; see sttcp status", o.VIP)
	case shard.Active == b.self:
		return b.own.Switchover(o)
	}
	if _, err := b.delegate(b.running, shard.Active, request{Switchover: &o}, nil); err != nil {
		return fmt.Errorf("on %s: %w", shard.Active, err)
	}
	ctx, cancel := context.WithTimeout(b.running, newsTimeout)
	defer cancel()
	_ = wait.Poll(ctx, func() bool { return b.shard(o.VIP).Active != shard.Active }) // the switchover has succeeded in any case
	return nil
}

// rebalance hands each shard of a virtual IP to the live gateway that it prefers. They move one after another, so that
// only one shard's clients pause at a time.
func (b *Backend) rebalance(o admin.SwitchoverRequest) error {
	var errs []error
	for _, shard := range b.shards {
		if shard.Of.Name != o.VIP && shard.Name != o.VIP {
			continue
		}
		preferred := lists.Find(shard.Prefer, func(name string) bool { return b.node(name).Alive })
		if preferred != "" && preferred != b.shard(shard.Name).Active {
			errs = append(errs, b.Switchover(admin.SwitchoverRequest{VIP: shard.Name, To: preferred, Confirmed: o.Confirmed}))
		}
	}
	return errors.Join(errs...)
}
