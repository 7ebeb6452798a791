package spread

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"sttcp/cmd/admin"
	"sttcp/cmd/sttcp/internal/lists"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/types/catalog"
)

// statusTimeout limits how long the status waits for another gateway.
const statusTimeout = time.Second

var (
	errSlow   = fmt.Errorf("no status within %v", statusTimeout)
	errSilent = errors.New("its daemon is silent or stopped")
)

// quickPeerSet returns a peerSet of all other gateways that serve a shard, with statusTimeout as its deadline. It does not call a
// gateway that gossip has declared dead.
func (b *Backend) quickPeerSet() (gateways *peerSet, hangUp func()) {
	ctx, hangUp := context.WithTimeoutCause(context.Background(), statusTimeout, errSlow)
	gateways = b.newPeerSet(ctx, b.shardsOf(b.services...))
	for _, other := range gateways.peers {
		if !b.node(other.name).Alive {
			other.fail(errSilent)
		}
	}
	return gateways, hangUp
}

// ownStatus returns this node's response to a request for its status.
func (b *Backend) ownStatus() response {
	r := response{gateway: b.self, Status: b.own.Status(), Bases: map[string]status.ProtectionInputs{}}
	for _, s := range r.Status.Services {
		r.Bases[s.Name] = s.ProtectionInputs
	}
	return r
}

// Servers returns the servers of Status.
func (b *Backend) Servers() []status.Server { return b.Status().Servers }

// Status returns this node's status. For a virtual IP with spread, it combines the services' counters and protection from all
// gateways.
func (b *Backend) Status() admin.Status {
	gateways, hangUp := b.quickPeerSet()
	defer hangUp()
	var others []response
	var asking sync.WaitGroup
	asking.Go(func() { others = gateways.ask(request{Status: true}) })
	own := b.ownStatus()
	asking.Wait()
	own.Kept = gateways.kept()
	all := append([]response{own}, others...)
	slices.SortFunc(all, func(x, y response) int { return cmp.Compare(x.gateway, y.gateway) }) // so that all nodes give the same output

	st := own.Status
	st.Services = nil
	st.Servers = nil
	st.Protection = nil
	st.Findings = b.findingsOf(own, others)
	st.Shares = b.shares(gateways, all)
	if gap := gateways.Gap(); gap != nil {
		text := fmt.Sprintf("%v: the counts omit some connections, and their protection is unknown", gap)
		st.Findings = append(st.Findings, status.Finding{Kind: status.Incomplete, Text: text})
	}
	for _, s := range b.services {
		view := own.viewOf(s)
		if s.VIP.Spread {
			view = b.sum(s, gateways, own, all)
		}
		if view.Service.Name != "" { // a witness has none of its own
			st.Services = append(st.Services, view.Service)
		}
		st.Servers = append(st.Servers, view.Servers...)
		st.Protection = append(st.Protection, view.Protection)
		st.Findings = append(st.Findings, view.Findings...)
	}
	return st
}

// viewOf returns the part of a gateway's status that concerns a service.
func (r response) viewOf(s *catalog.Service) status.ServiceView {
	view := status.ServiceView{
		Gateway:    r.gateway,
		Service:    lists.Find(r.Status.Services, func(each status.Service) bool { return each.Name == s.Name }),
		Servers:    slices.DeleteFunc(slices.Clone(r.Status.Servers), func(each status.Server) bool { return each.Service != s.Name }),
		Protection: lists.Find(r.Status.Protection, func(each status.ServiceProtection) bool { return each.Service == s.Name }),
	}
	view.Service.ProtectionInputs = r.Bases[s.Name]
	return view
}

// sum returns the cluster's view of a service.
func (b *Backend) sum(s *catalog.Service, gateways *peerSet, own response, all []response) status.ServiceView {
	shards := b.shardsOf(s)
	gap := gateways.gapIn(shards)
	var views []status.ServiceView
	slotConflicts := 0
	for _, r := range all {
		slotConflicts += r.Bases[s.Name].SlotConflicts
		hasShard := slices.ContainsFunc(shards, func(shard string) bool { return slices.Contains(r.Kept, shard) })
		switch view := r.viewOf(s); {
		case !hasShard:
		case view.Service.Name == "":
			gap = cmp.Or(gap, fmt.Errorf("gateway %s does not have the service in its configuration", r.gateway))
		default:
			views = append(views, view)
		}
	}
	if len(views) == 0 { // there is a gap, so this gives only the names and the servers' states
		views = append(views, own.viewOf(s))
	}
	return status.Sum(s, views, slotConflicts, gap)
}

// findingsOf returns this node's findings, and the other gateways' findings that affect clients. It omits the findings that
// status.Sum computes for the whole cluster.
func (b *Backend) findingsOf(own response, others []response) []status.Finding {
	all := slices.DeleteFunc(own.Status.Findings, func(f status.Finding) bool { return f.Kind.Is(status.Summed) && b.isShared(f.Service) })
	for _, r := range others {
		for _, f := range r.Status.Findings {
			if f.Kind.Is(status.Relayed) && (f.Service == "" || b.isShared(f.Service)) {
				f.Text = "on " + r.gateway + ": " + f.Text
				all = append(all, f)
			}
		}
	}
	return all
}

// shares returns the value of admin.Status.Shares.
func (b *Backend) shares(gateways *peerSet, all []response) (shares []admin.GatewayShards) {
	for _, shard := range b.shards {
		holder := gateways.holders[shard.Name]
		if holder == "" {
			continue
		}
		i := slices.IndexFunc(shares, func(s admin.GatewayShards) bool { return s.VirtualIP == shard.Of.Name && s.Gateway == holder })
		if i < 0 {
			i = len(shares)
			r := lists.Find(all, func(r response) bool { return r.gateway == holder })
			shares = append(shares, admin.GatewayShards{VirtualIP: shard.Of.Name, Gateway: holder, Connections: r.connectionsAt(shard.Of.Name)})
		}
		shares[i].Shards++
		if gap := gateways.gapIn([]string{shard.Name}); gap != nil {
			shares[i].Unknown = gap.Error()
		}
	}
	slices.SortFunc(shares, func(x, y admin.GatewayShards) int {
		return cmp.Or(cmp.Compare(x.VirtualIP, y.VirtualIP), cmp.Compare(x.Gateway, y.Gateway))
	})
	return shares
}

// connectionsAt returns the number of a gateway's connections at a virtual IP.
func (r response) connectionsAt(vip string) (n int) {
	for _, s := range r.Status.Services {
		if s.VirtualIP == vip {
			n += s.Connections
		}
	}
	return n
}
