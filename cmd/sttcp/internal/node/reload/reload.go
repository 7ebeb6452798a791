// Package reload decides whether the next daemon can replace the running daemon.
//
// The running daemon executes the program on disk with its FixedSettings and its LiveState, and that program calls Check. The two
// programs may be different versions.
package reload

import (
	"fmt"
	"slices"
	"strconv"

	"sttcp/cluster"
	"sttcp/configs"
	"sttcp/proxy/types/catalog"
)

// ProgramExecutor holds the functions that check and execute the new program during a reload.
type ProgramExecutor struct {
	// Check returns an error if the new program could not replace this daemon. It passes its arguments to the new program's Check function.
	Check func(fixed []string, liveState LiveState) error
	// Exec replaces the daemon (execve(2)). It returns only if that fails.
	Exec func() error
}

// Rollback lets a daemon that was started by a reload roll back to the previous program and configuration.
type Rollback struct {
	// Exec replaces this daemon with the previous program and configuration after a failed start. It returns only if that fails too.
	Exec func(cause error) error
	// Release frees the rollback files once the start has succeeded.
	Release func()
}

// RefusalText returns the message for the operator after a reload has been rolled back.
func RefusalText(cause string) string {
	return "the next daemon could not start, so the previous program is running with the previous configuration; correct this and reload: " + cause
}

// LiveState is the live state that the running daemon passes to the check before a reload. The zero value means unknown, and
// leads to the strictest check.
type LiveState struct {
	// NodesDiffer means that another node may have the new configuration already.
	NodesDiffer bool
	// InUse maps each virtual IP's name to the names of its services that have connections. It is nil if they are unknown.
	InUse map[string][]string
}

// ClusterFacts returns what a reload must know about the running cluster to check a new configuration. inUse lists the services with
// connections.
func ClusterFacts(nodes []cluster.Node, inUse []*catalog.Service) LiveState {
	f := LiveState{NodesDiffer: slices.ContainsFunc(nodes, mayHaveReloaded), InUse: map[string][]string{}}
	for _, s := range inUse {
		f.InUse[s.VIP.Name] = append(f.InUse[s.VIP.Name], s.Name)
	}
	return f
}

// mayHaveReloaded reports whether a node may already be running the new configuration. A node that has just reloaded can open its stream
// before gossip reports its return. Until then, gossip knows only the node's previous configuration.
func mayHaveReloaded(n cluster.Node) bool {
	isGossipLate := n.Connected && !n.Alive
	return n.HasOtherConfiguration() || isGossipLate
}

func (s LiveState) mayUseVirtualIP(name string) bool { return s.InUse == nil || len(s.InUse[name]) > 0 }

func (s LiveState) mayUseService(virtualIP, name string) bool {
	return s.InUse == nil || slices.Contains(s.InUse[virtualIP], name)
}

// FixedSettings returns the settings that a reload cannot change, as KEY=VALUE: the node's
// identity, the places where the next daemon finds the state of this one, and its addresses and timing in the cluster.
func FixedSettings(cfg *configs.Config) []string {
	n := cfg.Node
	list := []string{
		"node.name=" + n.Name, "node.role=" + string(n.Role),
		"node.run_dir=" + n.RunDir, "node.state_dir=" + n.StateDir, "node.bpf_dir=" + n.BPFDir,
		"admin.listen=" + cfg.Admin.Listen, "cluster=" + strconv.FormatBool(cfg.Cluster != nil),
	}
	if c := cfg.Cluster; c != nil {
		list = append(list, "cluster.gossip="+c.Gossip.String(), "cluster.link="+c.Link.String(),
			"cluster.timing="+fmt.Sprint(c.Timing.Heartbeat, " ", c.Timing.Lease))
	}
	return list
}
