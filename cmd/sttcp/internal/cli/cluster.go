package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"sttcp/cluster"
	"sttcp/cmd/admin"
)

// syncTime limits how long a command waits until the gateways are in sync again.
const syncTime = 10 * time.Second

// reportCluster waits until the cluster has recovered from a reload or a switchover. Then it prints the gateways of the named virtual IP,
// or of all virtual IPs if name is "". was is the status before the command.
func (a *app) reportCluster(ctx context.Context, c *admin.Client, was admin.Status, name string) error {
	if len(was.Nodes) == 0 {
		return nil
	}
	isRecovering := func(now cluster.VirtualIP) bool {
		return slices.ContainsFunc(was.VirtualIPs, func(before cluster.VirtualIP) bool {
			lacksActive := before.Active != "" && now.Active == ""
			return before.Name == now.Name && (lacksActive || len(now.Synced) < len(before.Synced))
		})
	}
	for deadline := time.Now().Add(syncTime); ; time.Sleep(20 * time.Millisecond) {
		now, err := c.Status(ctx)
		if err != nil {
			return err
		}
		named := slices.DeleteFunc(now.VirtualIPs, func(v cluster.VirtualIP) bool {
			return name != "" && v.Name != name && v.ShardOf != name
		})
		if slices.ContainsFunc(named, isRecovering) && time.Now().Before(deadline) {
			continue
		}
		a.result = map[string]any{"virtual_ips": named}
		for _, v := range named {
			printGateways(a.out, v, now.Nodes)
		}
		return nil
	}
}

func printGateways(w io.Writer, v cluster.VirtualIP, nodes []cluster.Node) {
	if v.Active == "" {
		fmt.Fprintf(w, "virtual IP %s has no active gateway yet; see sttcp status\n", v.Name)
		return
	}
	standbys := cmp.Or(strings.Join(v.Standby(nodes), ", "), "none; see sttcp status")
	if v.ShardOf != "" {
		fmt.Fprintf(w, "shard %s is served by %s; in sync: %s\n", v.Name, v.Active, standbys)
		return
	}
	fmt.Fprintf(w, "virtual IP %s is served by %s\nstandby in sync: %s\n", v.Name, v.Active, standbys)
}
