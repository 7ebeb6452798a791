package rig

import (
	"context"
	"fmt"
	"slices"

	"sttcp/cluster"
	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/proxy/operator/status"
)

// WaitComplete waits until a node's status has the connections of all shards, and all gateways that it knows are in sync.
func (g *Gateway) WaitComplete(ctx context.Context) error {
	return g.Until(ctx, "an answer for each shard", func(st admin.Status) error {
		gateways := slices.DeleteFunc(st.Nodes, func(n cluster.Node) bool { return n.Role == admin.RoleWitness || n.Role == "" })
		lacksStandby := func(shard cluster.VirtualIP) bool { return len(shard.Synced) < len(gateways) }
		isUnknown := func(p status.ServiceProtection) bool { return p.Server.Survives == status.SurvivalUnknown }
		if st.Starting || slices.ContainsFunc(st.VirtualIPs, lacksStandby) || slices.ContainsFunc(st.Protection, isUnknown) {
			return fmt.Errorf("%s reports %+v and %+v", st.Node, st.VirtualIPs, st.Protection)
		}
		return nil
	})
}

// Rebalance gives each gateway of a Spread with StaysPut its own shards, as soon as all have started.
func (s *Scene) Rebalance(ctx context.Context) error {
	return lab.Until(ctx, "even parts of the shards", func() error {
		if _, err := s.Gateway.Admin.Switchover(ctx, admin.SwitchoverRequest{VIP: "front", Rebalance: true}); err != nil {
			return err
		}
		st, err := s.Gateway.Admin.Status(ctx)
		if err == nil && !hasEvenParts(st, s.Gateways) {
			return fmt.Errorf("%s reports %+v", st.Node, st.VirtualIPs)
		}
		return err
	})
}
