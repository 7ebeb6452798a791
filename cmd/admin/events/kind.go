package events

import (
	"sttcp/cluster"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/support/logsum"
)

// Kind lets programs select events without reading their messages. Most events have none.
type Kind string

// The kinds of events, each with its attributes.
const (
	// Failover: connections continue with another primary. Attributes: service, from, to, connections.
	Failover Kind = "failover"
	// Join: a server has been added to open connections. Attributes: service, server, connections.
	Join Kind = "join"
	// Takeover: a virtual IP has a new active gateway. Attributes: virtual_ip, to (empty if none is known), term; from, if `to` is another
	// node.
	Takeover Kind = "takeover"
	// ServerState: a server changed state. Attributes: service, server, from, to, reason.
	ServerState Kind = "server_state"
	// Drift: a server of an SSH or FTP service may have different data from the other servers. Attributes: service, server, reason.
	Drift Kind = "drift"
	// NodeUp: gossip has found another node. Attribute: node.
	NodeUp Kind = "node_up"
	// NodeSilent: another node is silent, or has stopped. Attribute: node.
	NodeSilent Kind = "node_silent"
)

// kinds maps log messages to their Kind.
var kinds = map[string]Kind{
	logsum.Failovers.Message: Failover,
	logsum.Joins.Message:     Join,
	status.LogServerState:    ServerState,
	cluster.LogTaken:         Takeover,
	cluster.LogActiveChanged: Takeover,
	logsum.Drifts.Message:    Drift,
	cluster.LogNodeUp:        NodeUp,
	cluster.LogNodeSilent:    NodeSilent,
}
