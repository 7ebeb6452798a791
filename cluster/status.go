package cluster

import (
	"slices"
	"strings"

	"sttcp/cluster/role"
)

// Node is the status of a node of the cluster.
type Node struct {
	Name          string `json:"name"`
	Role          string `json:"role"`    // gateway or witness; "" if unknown
	Version       string `json:"version"` // version of its program
	Alive         bool   `json:"alive"`
	ConfigMatches bool   `json:"config_matches"` // its configuration equals this node's
	Self          bool   `json:"self"`
	Connected     bool   `json:"connected"` // it has a stream to this node

	Link           string `json:"link,omitempty"`            // its cluster.link, as host:port
	MaxConnections int    `json:"max_connections,omitempty"` // size of a gateway's connection table
	Certificates   string `json:"certificates,omitempty"`    // a hash of a gateway's certificates
	Namesake       string `json:"namesake,omitempty"`        // gossip address of another node that has the same name
}

// HasOtherConfiguration reports whether a live node is known to run a different configuration. It is false if the node's
// metadata could not be read, which leaves Version empty.
func (n Node) HasOtherConfiguration() bool {
	return !n.ConfigMatches && n.Version != "" && n.Alive
}

// Nodes returns the status of all voters and of the other live nodes, sorted by name. A voter that this daemon has never heard is dead
// and has only a name, so that a reload does not hide it.
func (l *LocalNode) Nodes() (out []Node) {
	if l.gossip == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, n := range l.gossip.Nodes() {
		if !n.Alive && !slices.Contains(l.cfg.Cluster.Voters, n.Name) {
			continue
		}
		isSelf := n.Name == l.cfg.Node.Name
		out = append(out, Node{
			Name: n.Name, Role: string(n.Role), Version: n.Version, Alive: n.Alive, ConfigMatches: n.ConfigMatches,
			Self: isSelf, Link: n.Link, Connected: l.isConnected(n.Name), MaxConnections: n.MaxConnections, Namesake: n.Namesake,
			Certificates: n.Certificates,
		})
	}
	for _, name := range l.cfg.Cluster.Voters {
		if !slices.ContainsFunc(out, func(n Node) bool { return n.Name == name }) {
			out = append(out, Node{Name: name, Connected: l.isConnected(name)})
		}
	}
	slices.SortFunc(out, func(a, b Node) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// isConnected reports whether node is the local node, or has an open stream to the local node. The caller holds mu.
func (l *LocalNode) isConnected(node string) bool {
	return node == l.cfg.Node.Name || l.receivers[node] != nil
}

// VirtualIP is the status of a virtual IP as seen by this node.
type VirtualIP struct {
	Name   string   `json:"name"`
	Active string   `json:"holder"`  // the active gateway, or "" if none is known; scripts read "holder"
	Term   uint64   `json:"term"`    // increases with each takeover
	Synced []string `json:"in_sync"` // gateways that know all connections, including the active one

	// ShardOf is set if this entry describes one shard of a virtual IP with `spread`. It is the name of that virtual IP.
	ShardOf string `json:"shard_of,omitempty"`

	// LessEligible lists the gateways that, unlike this one, have no link to the clients or cannot reach any server.
	LessEligible []string `json:"less_eligible,omitempty"`
	// WithoutMajority lists the gateways that reach too few voters to win the lease if this node failed.
	WithoutMajority []string `json:"without_majority,omitempty"`
	// Obstacle describes what is blocking this gateway's lease or a change of voters; see lease.Candidate.Obstacle.
	Obstacle string `json:"obstacle,omitempty"`
}

// Standby returns the live gateways that know all connections and are not active.
func (v VirtualIP) Standby(nodes []Node) (out []string) {
	for _, name := range v.Synced {
		dead := slices.ContainsFunc(nodes, func(n Node) bool { return n.Name == name && !n.Alive })
		if name != v.Active && !dead {
			out = append(out, name)
		}
	}
	return out
}

// VirtualIPs returns the status of all virtual IPs, in the order of the configuration.
func (l *LocalNode) VirtualIPs() (out []VirtualIP) {
	for _, e := range l.elections {
		status := query(e, func(machine *role.StateMachine) VirtualIP {
			return VirtualIP{
				Name: e.cfg.Name, Active: machine.Holder(), Term: machine.State().Term, Synced: machine.Synced(),
				LessEligible: machine.LessEligible(), Obstacle: machine.Obstacle(now()),
			}
		})
		if e.lacksSyncPromiseOf(status.Active) {
			status.Synced = slices.DeleteFunc(status.Synced, func(name string) bool { return name == l.cfg.Node.Name })
		}
		status.WithoutMajority = l.gatewaysWithoutMajority(e.cfg.Name)
		if e.cfg.Of.Spread {
			status.ShardOf = e.cfg.Of.Name
		}
		out = append(out, status)
	}
	return out
}

// gatewaysWithoutMajority returns the other gateways that could not win the lease for a shard without this node's vote.
func (l *LocalNode) gatewaysWithoutMajority(shard string) (names []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	voters := l.cfg.Cluster.Voters
	for name, received := range l.receivers {
		unconnected := received.states[shard].Unconnected
		isLost := func(voter string) bool { return voter == l.cfg.Node.Name || slices.Contains(unconnected, voter) }
		if left := slices.DeleteFunc(slices.Clone(voters), isLost); len(unconnected) > 0 && len(left) <= len(voters)/2 {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// Active returns the name of the active gateway, or "" if none is known.
func (e *ShardElection) Active() string { return query(e, (*role.StateMachine).Holder) }

// IsCutOff reports whether this gateway's own network is the likely reason why it reaches no server.
func (e *ShardElection) IsCutOff() bool { return query(e, (*role.StateMachine).IsCutOff) }

// IsReachedElsewhere reports whether another gateway that can take over reaches the server, see election.StateMachine.
func (e *ShardElection) IsReachedElsewhere(server string) bool {
	return query(e, func(machine *role.StateMachine) bool { return machine.ReachedElsewhere(server) })
}
