package backend

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"sttcp/cluster"
	"sttcp/cmd/admin"
	"sttcp/cmd/sttcp/internal/lists"
	"sttcp/configs"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/termination/keys"
	"sttcp/takeover/notify"
)

// namesakes returns a finding for each name that is used by two nodes.
func namesakes(nodes []cluster.Node) (out []status.Finding) {
	for _, n := range nodes {
		if n.Namesake != "" {
			const text = "the node at %s is also called %s: set a unique node.name, or STTCP_NODE_NAME in /etc/sttcp/sttcp.env"
			out = append(out, status.Findingf(status.SameName, text, n.Namesake, n.Name))
		}
	}
	return out
}

// unprotected returns findings about virtual IPs without an active gateway, or without a standby that knows all connections. Shards with
// the same problem share one finding.
func unprotected(vips []cluster.VirtualIP, nodes []cluster.Node) (out []status.Finding) {
	add := func(found status.Finding) {
		if !slices.Contains(out, found) {
			out = append(out, found)
		}
	}
	for _, v := range vips {
		if v.Obstacle != "" {
			add(status.Findingf(status.MissingVotes, "virtual IP %s: %s", v.Name, v.Obstacle))
		}
		switch {
		case v.Active == "" && v.ShardOf != "" && v.ShardOf != v.Name:
			add(status.Findingf(status.NoActiveGateway, "virtual IP %s: some shards have no gateway as far as this node knows", v.ShardOf))
		case v.Active == "":
			add(status.Findingf(status.NoActiveGateway, "virtual IP %s: no gateway is active as far as this node knows; "+
				"for stateful services a majority of cluster.voters must be running (all of them in a new cluster)", v.Name))
		case len(v.Standby(nodes)) == 0:
			found := status.Findingf(status.NoStandby, "virtual IP %s: no second gateway is in sync: "+
				"connections survive a restart of the daemon on %s, but not of that host", cmp.Or(v.ShardOf, v.Name), v.Active)
			couldBeStandby := func(n cluster.Node) bool { return n.Alive && n.Role != admin.RoleWitness && n.Name != v.Active }
			if slices.ContainsFunc(nodes, couldBeStandby) {
				found.Text += ". If this persists, see sttcp events on all nodes: a firewall may be dropping TCP to cluster.link"
			}
			add(found)
		}
	}
	return out
}

// lastMajority returns a finding if the loss of one more voter would stop the virtual IPs with stateful services.
func lastMajority(cfg *configs.Config, nodes []cluster.Node) []status.Finding {
	alive := 0
	voters := len(cfg.Cluster.Voters)
	for _, n := range nodes {
		if n.Alive {
			alive++
		}
	}
	for _, s := range cfg.Services() {
		if s.Stateful && alive < voters && alive == voters/2+1 {
			const text = "only %d of %d voters are alive: if one more fails, no gateway will serve service %s and its virtual IP"
			return []status.Finding{status.Findingf(status.LastMajority, text, alive, voters, s.Name)}
		}
	}
	return nil
}

// differing returns findings about live nodes that have a different configuration or do not have a connection to this node.
func differing(nodes []cluster.Node) (out []status.Finding) {
	for _, n := range nodes {
		if !n.Connected && n.Alive {
			const text = "node %s has no connection to this node. If this persists, a firewall may be dropping TCP to this node's cluster.link"
			out = append(out, status.Findingf(status.NodeUnconnected, text, n.Name))
		}
		if n.HasOtherConfiguration() {
			out = append(out, status.Findingf(status.ConfigDiffers, "node %s: its configuration differs from this node's", n.Name))
		}
	}
	return out
}

// otherCertificates returns a finding for each live gateway that has this node's configuration, but different certificates.
func otherCertificates(nodes []cluster.Node) (out []status.Finding) {
	const text = "node %s uses different certificates from this node, so clients will see those after a takeover: " +
		"copy the same files to all gateways, and run sttcp reload on each"
	own := lists.Find(nodes, func(n cluster.Node) bool { return n.Self }).Certificates
	for _, n := range nodes {
		isLivePeer := n.Alive && n.ConfigMatches
		bothHaveCertificates := own != "" && n.Certificates != ""
		if isLivePeer && bothHaveCertificates && n.Certificates != own {
			out = append(out, status.Findingf(status.CertificatesDiffer, text, n.Name))
		}
	}
	return out
}

// smallerTables returns a finding for each live gateway whose connection table is smaller than that of another gateway.
func smallerTables(nodes []cluster.Node) (out []status.Finding) {
	gateways := slices.DeleteFunc(slices.Clone(nodes), func(n cluster.Node) bool { return !n.Alive || n.MaxConnections == 0 })
	for _, n := range gateways {
		if i := slices.IndexFunc(gateways, func(other cluster.Node) bool { return other.MaxConnections > n.MaxConnections }); i >= 0 {
			const text = "node %s has room for %d connections, but node %s has room for %d: set the same node.max_connections on all gateways"
			out = append(out, status.Findingf(status.TableTooSmall, text, n.Name, n.MaxConnections, gateways[i].Name, gateways[i].MaxConnections))
		}
	}
	return out
}

// frozen returns a finding for each frozen service.
func frozen(services []status.Service) (out []status.Finding) {
	for _, s := range services {
		if s.Frozen {
			text := fmt.Sprintf("service %s is frozen until `sttcp service thaw %[1]s`", s.Name)
			if !s.ThawAt.IsZero() {
				text += ", at most until " + s.ThawAt.Format(time.DateTime)
			}
			text += "; the ID of the freeze is " + s.FreezeID
			out = append(out, status.Finding{Kind: status.Frozen, Service: s.Name, Text: text})
		}
	}
	return out
}

// Expiring returns a finding for each certificate that is not valid, or expires soon.
func Expiring(certificates []keys.Validity, now time.Time) (out []status.Finding) {
	for _, c := range certificates {
		if problem := c.Problem(now); problem != "" {
			out = append(out, status.Finding{Kind: status.Certificate, Service: c.Service, Text: problem})
		}
	}
	return out
}

// failedCommands returns a finding for each notify command whose last attempt failed.
func failedCommands(all []notify.Status) (out []status.Finding) {
	for _, s := range all {
		if s.Error != "" {
			out = append(out, status.Findingf(status.NotifyFailed, "virtual IP %s: the notify command for the role %s failed (%s), so "+
				"clients may not reach the active gateway; it will be retried, and sttcp events shows its output", s.VirtualIP, s.Role, s.Error))
		}
	}
	return out
}
