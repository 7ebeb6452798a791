package status

import (
	"fmt"

	"sttcp/proxy/support/clientnet"
)

// Finding is something that an operator should know about a running node. Programs decide by FindingKind and Service.
type Finding struct {
	Kind    FindingKind `json:"kind"`
	Service string      `json:"service,omitempty"` // the service that it concerns, if it concerns one
	Text    string      `json:"text"`              // the problem and its remedy, for people; the wording may change

	// Only for the kind Full. Text never has the client, because anybody may read the status page.
	Resource string `json:"resource,omitempty"`
	Client   string `json:"client,omitempty"` // the address or IPv6 prefix that holds most of the resource, if that is known
}

// FindingKind is the kind of a finding. docs/reference/status.md lists the values.
type FindingKind string

// Findings about a service.
const (
	Outage                 FindingKind = "outage"                  // it cannot serve new clients
	NoHealthyServer        FindingKind = "no_healthy_server"       // all checks fail, so new clients try servers that are down
	Unprotected            FindingKind = "unprotected"             // it would not survive the loss of a server
	Unverified             FindingKind = "unverified"              // it may not: something is missing that would show it
	UnprotectedConnections FindingKind = "unprotected_connections" // new connections would survive, but some open ones would not
	DuplicateWrites        FindingKind = "duplicate_writes"        // both of its servers execute HTTP requests that are not safe
	MissedRequests         FindingKind = "missed_requests"         // it is not stateful, and a server has not got some requests
	StreamsWithOneLeg      FindingKind = "needs_two_legs"          // it has one leg, and WebSockets or event streams, which cannot resume
	ResumesDiffer          FindingKind = "resumes_differ"          // a resume has failed lately, because its servers respond differently
	OptionsDiffer          FindingKind = "tcp_options_differ"      // its clients do without a TCP option or a larger MSS, because one server lacks it
	SlowServer             FindingKind = "slow_server"             // the same one of its servers is late again and again
	Frozen                 FindingKind = "frozen"                  // an operator has frozen it
	Unanswered             FindingKind = "unanswered"              // its servers do not answer SYNs
	Certificate            FindingKind = "certificate"             // one of its certificates is not valid, or expires soon
	ShardBlocked           FindingKind = "shard_blocked"           // a server that is up does not reply to the address of a shard
	SlotConflict           FindingKind = "slot_conflict"           // this gateway lacks connections of another one, because it has used their slots
)

// Findings about the host.
const (
	ClientUnreachable FindingKind = "client_unreachable" // the host cannot send to a client
	Refused           FindingKind = "refused"            // the host does not let new connections through
	Full              FindingKind = "full"               // a resource that all clients share is full, or was full recently
	PortTaken         FindingKind = "port_taken"         // new connections find no free source port
	MaxConn           FindingKind = "maxconn"            // new connections wait at a configured limit
	WorkerFailed      FindingKind = "worker_failed"      // the worker for TLS, SSH and FTP has ended or does not answer
	HostSetting       FindingKind = "host_setting"       // a setting keeps the gateway from working
	ConfigWarning     FindingKind = "config_warning"     // the configuration has a warning
	ReloadFailed      FindingKind = "reload_failed"      // the daemon of the last reload could not start, so the former one runs again
	AddressMissing    FindingKind = "address_missing"    // the host cannot get an address of a virtual IP
)

// Findings about the gateways.
const (
	NoCluster          FindingKind = "no_cluster"          // the gateway runs alone, as configured
	NoActiveGateway    FindingKind = "no_active_gateway"   // this node knows of no gateway that serves a virtual IP
	NoStandby          FindingKind = "no_standby"          // no second gateway is in sync
	Incomplete         FindingKind = "incomplete"          // the status lacks the connections of a shard
	RouteLate          FindingKind = "route_late"          // this gateway has taken a virtual IP over, but the route has not followed yet
	MissingVotes       FindingKind = "missing_votes"       // a lease or a change of the voters waits for some nodes
	LastMajority       FindingKind = "last_majority"       // the loss of one more voter stops stateful services
	NodeUnconnected    FindingKind = "node_unconnected"    // a live node has no connection to this node
	NotifyFailed       FindingKind = "notify_failed"       // the notify command of a virtual IP has failed
	SameName           FindingKind = "same_name"           // two nodes have the same name
	ConfigDiffers      FindingKind = "config_differs"      // a live node has another configuration
	CertificatesDiffer FindingKind = "certificates_differ" // a live gateway uses other certificates
	TableTooSmall      FindingKind = "table_too_small"     // a live gateway has a smaller connection table than another one
)

// Findingf returns a finding that concerns no single service.
func Findingf(kind FindingKind, format string, args ...any) Finding {
	return Finding{Kind: kind, Text: fmt.Sprintf(format, args...)}
}

// FullFindings returns a finding for each shortage.
func FullFindings(shortages []clientnet.Shortage) (out []Finding) {
	for _, s := range shortages {
		out = append(out, Finding{Kind: Full, Resource: s.Name, Client: s.Heaviest.String(), Text: s.Problem + ": " + s.Remedy})
	}
	return out
}

// TextWithClient returns the text for a reader who may see the addresses of clients.
func (f Finding) TextWithClient() string {
	if f.Client == "" {
		return f.Text
	}
	return f.Text + "; the client " + f.Client + " holds most"
}
