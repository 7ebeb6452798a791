package rig

import (
	"context"
	"fmt"
	"slices"

	"sttcp/e2e/harness/lab"
)

// Scene is a lab with the nodes that run in it: one gateway, or the gateways and witnesses of a cluster.
// The caller sets Lab, and StartPrograms if it repairs servers.
type Scene struct {
	Lab       *lab.Lab
	Gateways  []*Gateway // in the order of their start
	Witnesses []*Gateway
	// Gateway receives the test's commands. It is the first gateway, and after WaitActive the active gateway.
	Gateway *Gateway
	// StartPrograms starts the programs of a server host. The repair of a Fault calls it to restart them.
	StartPrograms func(context.Context, *lab.Host) error

	isSpread bool // the nodes were launched with Config.Spread
	rehashes int  // calls of Rehash
}

// Launch starts gateways or witnesses on hosts, and does not wait until they are ready. Without hosts, it uses c.Voters, or
// g1. If a host has run a node before, that node must have ended, and is replaced.
func (s *Scene) Launch(c Config, hosts ...string) error {
	s.isSpread = c.Spread != nil
	if hosts == nil {
		hosts = c.Voters
	}
	if hosts == nil {
		hosts = []string{"g1"}
	}
	for _, name := range hosts {
		node, err := runNode(s.Lab.Host(name), c)
		if err != nil {
			return fmt.Errorf("start the node on %s: %w", name, err)
		}
		s.Add(node)
	}
	return nil
}

// Add adds a node that the caller starts itself. It replaces a former one of its host.
func (s *Scene) Add(node *Gateway) {
	hasSameHost := func(other *Gateway) bool { return other.Host == node.Host }
	if role(node.Host.Name) == "witness" {
		s.Witnesses = append(slices.DeleteFunc(s.Witnesses, hasSameHost), node)
		return
	}
	s.Gateways = append(slices.DeleteFunc(s.Gateways, hasSameHost), node)
	if s.Gateway == nil || hasSameHost(s.Gateway) {
		s.Gateway = node
	}
}

// Start is Launch, and then WaitUp.
func (s *Scene) Start(ctx context.Context, c Config, hosts ...string) error {
	if err := s.Launch(c, hosts...); err != nil {
		return err
	}
	return s.WaitUp(ctx)
}

// WaitUp waits until a gateway serves with all servers up, and any other gateways are in sync. With Config.Spread, each
// gateway must serve its part of the shards.
func (s *Scene) WaitUp(ctx context.Context) error {
	if s.isSpread {
		return s.waitSpreadUp(ctx)
	}
	if len(s.Gateways) > 1 {
		if err := s.WaitActive(ctx); err != nil {
			return err
		}
	}
	return s.Gateway.WaitUp(ctx)
}

// WaitActive waits until one gateway of a cluster is active for all virtual IPs, and all are in sync. That one becomes s.Gateway.
func (s *Scene) WaitActive(ctx context.Context) error {
	active, err := Active(ctx, s.Gateways)
	if err == nil {
		s.Gateway = active
	}
	return err
}

// Standby returns the first gateway that is not s.Gateway.
func (s *Scene) Standby() *Gateway {
	return s.Gateways[slices.IndexFunc(s.Gateways, func(g *Gateway) bool { return g != s.Gateway })]
}

// Node returns the gateway or witness of a host, nil if there is none.
func (s *Scene) Node(host string) *Gateway {
	for _, node := range slices.Concat(s.Gateways, s.Witnesses) {
		if node.Host.Name == host {
			return node
		}
	}
	return nil
}

// OtherServer returns the other one of the hosts s1 and s2.
func OtherServer(host string) string {
	if host == "s1" {
		return "s2"
	}
	return "s1"
}

// BusiestPrimary returns the server that is the primary of most connections. The servers must have the names of their hosts.
func (s *Scene) BusiestPrimary(ctx context.Context) (*lab.Host, error) {
	servers, err := s.Gateway.Admin.Servers(ctx)
	if err != nil {
		return nil, fmt.Errorf("find the primary: %w", err)
	}
	busiest, primaries := servers[0].Name, map[string]int{}
	for _, server := range servers {
		primaries[server.Name] += server.Primaries
		if primaries[server.Name] > primaries[busiest] {
			busiest = server.Name
		}
	}
	return s.Lab.Host(busiest), nil
}
