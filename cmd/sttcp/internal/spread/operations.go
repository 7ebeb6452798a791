package spread

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"sttcp/cmd/admin"
	"sttcp/cmd/sttcp/internal/lists"
	"sttcp/proxy/operator/ops"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/types/catalog"
)

// errWitness is returned when a witness receives a command that is not about a virtual IP with spread.
var errWitness = errors.New("this node is a witness, and knows only the virtual IPs with spread; check the name, or use a gateway")

// Run executes a command about a server or a service, on the gateways that decide about the services that it names.
func (b *Backend) Run(ctx context.Context, o ops.Operation) (ops.Outcome, error) {
	byDecider := map[string][]string{}
	for _, s := range b.services {
		if o.Names(s) {
			decider := b.deciderOf(s)
			byDecider[decider] = append(byDecider[decider], s.Name)
		}
	}
	if len(byDecider) == 0 {
		byDecider[b.self] = nil // for the error
	}
	var parts []ops.Part
	for _, decider := range slices.Sorted(maps.Keys(byDecider)) {
		parts = append(parts, func(o ops.Operation) (ops.Outcome, error) {
			o.Services = byDecider[decider]
			return b.runOn(ctx, decider, o)
		})
	}
	return ops.RunParts(o, parts)
}

// deciderOf returns the gateway that must execute a command for a service: the active one, or with spread, that of the first
// shard. It is "" if that shard has no known gateway.
func (b *Backend) deciderOf(s *catalog.Service) string {
	active := b.shard(s.VIP.Name).Active
	switch {
	case s.VIP.Spread:
		return active
	case b.isWitness():
		return b.self
	}
	return cmp.Or(active, b.self)
}

func (b *Backend) runOn(ctx context.Context, decider string, o ops.Operation) (ops.Outcome, error) {
	switch {
	case decider == "":
		return ops.Outcome{}, fmt.Errorf("%s %s: nothing has changed, because the first shard's gateway is unknown; see sttcp status",
			o.Action, o.Name)
	case decider != b.self:
		r, err := b.delegate(ctx, decider, request{Run: &o}, o.Progress)
		if !o.IsPreview && (err == nil || r.Outcome.Unfinished) {
			b.awaitStates(ctx, r.Servers, o.Services)
		}
		return r.Outcome, err
	case b.isWitness():
		return ops.Outcome{}, errWitness
	}
	return b.runHere(ctx, o)
}

// awaitStates waits until this gateway has learned the states that the servers of some services have on the deciding gateway, so
// that the command's result shows them.
func (b *Backend) awaitStates(ctx context.Context, decided []status.Server, services []string) {
	if b.isWitness() {
		return
	}
	differs := func(own status.Server) bool {
		return slices.Contains(services, own.Service) && slices.ContainsFunc(decided, func(s status.Server) bool {
			return s.Service == own.Service && s.Name == own.Name && s.State != own.State
		})
	}
	ctx, cancel := context.WithTimeout(ctx, newsTimeout)
	defer cancel()
	_ = wait.Poll(ctx, func() bool { return !slices.ContainsFunc(b.own.Servers(), differs) }) // the command has taken effect in any case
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
	isForbidden := func(s *catalog.Service) bool {
		return o.Names(s) && !s.VIP.Spread && (len(o.Services) == 0 || slices.Contains(o.Services, s.Name))
	}
	if !r.isFromGateway() && slices.ContainsFunc(r.b.services, isForbidden) {
		return ops.Outcome{}, errWitness
	}
	o.Progress = func(news ops.Progress) {
		encoded, _ := json.Marshal(news) // cannot fail: it contains only strings
		progress(encoded)
	}
	outcome, err := r.b.runHere(ctx, o)
	if !o.IsPreview && (err == nil || outcome.Unfinished) {
		r.b.log.Info("command executed", "name", o.Name, "op", o.Action, "node", r.caller)
	}
	return outcome, err
}

// newsTimeout limits how long a command waits for this node to learn what another gateway has done for it.
const newsTimeout = 2 * time.Second

// Switchover asks the gateway that serves a virtual IP or a shard to hand it over. A standby passes the command on only if it names
// the successor: otherwise an operator who wants to vacate that standby would pull the virtual IP onto it.
func (b *Backend) Switchover(o admin.SwitchoverRequest) error {
	shard := b.shard(o.VIP)
	isOrdinary := shard.ShardOf == ""
	switch {
	case isOrdinary && b.isWitness():
		return errWitness
	case isOrdinary && (o.To == "" || shard.Active == ""):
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

// switchover executes a switchover that another node has forwarded.
func (r *responder) switchover(o admin.SwitchoverRequest) error {
	if !r.isFromGateway() && r.b.shard(o.VIP).ShardOf == "" {
		return errWitness
	}
	return r.b.own.Switchover(o)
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
