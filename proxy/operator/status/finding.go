package status

import (
	"fmt"
	"slices"

	"sttcp/proxy/support/clientnet"
)

// Finding is something that an operator should know about a running node. Programs should look only at Kind and Service.
type Finding struct {
	Kind    FindingKind `json:"kind"`
	Service string      `json:"service,omitempty"` // the service that it concerns, if it concerns one
	Text    string      `json:"text"`              // the problem and its remedy, for people; the wording may change

	// Only for the kind Full. Text never names the client, because anyone can read the status page.
	Resource string `json:"resource,omitempty"`
	Client   string `json:"client,omitempty"` // the address or IPv6 prefix that holds most of the resource, if that is known
}

// FindingKind is the kind of a finding. docs/MONITORING.md lists the values.
type FindingKind string

// Severity decides how a finding affects the headline of the status, and with it `sttcp status --check`.
type Severity int

// The severities.
const (
	SeverityNotice    Severity = iota // shown as a note; the headline and the check do not change
	SeverityPermanent                 // like a notice, but follows from the configuration, and is shown last
	SeverityWarning                   // the protection has a gap: the check reports WARNING
	SeverityUnknown                   // the state of some clients is unknown: the check reports UNKNOWN
	SeverityCritical                  // some clients are not being served: the check reports CRITICAL
)

// FindingTrait is an additional property of a FindingKind.
type FindingTrait int

// The traits.
const (
	Summed       FindingTrait = iota // with spread, Sum computes the finding for the whole cluster
	Relayed                          // with spread, a node also shows the finding of other gateways, because it affects clients
	InProtection                     // the protection of a service says the same, so the status page omits the finding
	FailsDoctor                      // `sttcp doctor` reports a failure instead of a warning
)

type kindDefinition struct {
	severity Severity
	traits   []FindingTrait
}

// kindDefinitions is filled by the table below.
var kindDefinitions = map[FindingKind]kindDefinition{}

func defineKind(kind FindingKind, severity Severity, traits ...FindingTrait) FindingKind {
	kindDefinitions[kind] = kindDefinition{severity, traits}
	return kind
}

// Severity returns the severity of a kind. A kind from a newer version is a notice.
func (k FindingKind) Severity() Severity { return kindDefinitions[k].severity }

// Is reports whether a kind has a trait.
func (k FindingKind) Is(trait FindingTrait) bool {
	return slices.Contains(kindDefinitions[k].traits, trait)
}

// FindingWith returns the first finding of a severity.
func FindingWith(severity Severity, all []Finding) (found Finding, exists bool) {
	if i := slices.IndexFunc(all, func(f Finding) bool { return f.Kind.Severity() == severity }); i >= 0 {
		return all[i], true
	}
	return Finding{}, false
}

// Findings about a service.
var (
	// The service cannot serve new clients.
	Outage = defineKind("outage", SeverityCritical, Summed, FailsDoctor)
	// All health checks fail, so new clients try servers that are down, or get a sorry server.
	NoHealthyServer = defineKind("no_healthy_server", SeverityCritical, Summed, FailsDoctor)
	// The service would not survive the loss of a server.
	Unprotected = defineKind("unprotected", SeverityNotice, Summed, InProtection)
	// There is no evidence yet that the service would survive the loss of a server.
	Unverified = defineKind("unverified", SeverityNotice, Summed, InProtection)
	// New connections would survive the loss of a server, but some open connections would not.
	UnprotectedConnections = defineKind("unprotected_connections", SeverityNotice, Summed, InProtection)
	// Both servers execute HTTP requests that are not safe.
	DuplicateWrites = defineKind("duplicate_writes", SeverityNotice, Summed)
	// The service has one leg, but carries WebSockets or event streams, which cannot resume.
	StreamsWithOneLeg = defineKind("needs_two_legs", SeverityNotice, Summed)
	// A resume failed recently, because the servers respond differently.
	ResumesDiffer = defineKind("resumes_differ", SeverityNotice, Summed)
	// Clients cannot use a TCP option or a larger MSS, because one server does not support it.
	OptionsDiffer = defineKind("tcp_options_differ", SeverityNotice)
	// The same server is repeatedly late.
	SlowServer = defineKind("slow_server", SeverityNotice, Relayed)
	// An operator has frozen the service.
	Frozen = defineKind("frozen", SeverityCritical)
	// The servers do not answer SYNs.
	Unanswered = defineKind("unanswered", SeverityCritical, Relayed)
	// A certificate is invalid or expires soon.
	Certificate = defineKind("certificate", SeverityNotice)
	// A server that is up does not reply to the address of a shard.
	ShardBlocked = defineKind("shard_blocked", SeverityNotice, Summed)
	// This gateway cannot store some of another gateway's connections, because their slots are in use.
	SlotConflict = defineKind("slot_conflict", SeverityNotice, Relayed)
)

// Findings about the host.
var (
	// The host cannot send to a client.
	ClientUnreachable = defineKind("client_unreachable", SeverityNotice, Relayed)
	// The host blocks new connections, and a service admits nobody.
	Refused = defineKind("refused", SeverityCritical, Relayed)
	// The host drops the new connections of some clients, while others are served.
	Filtered = defineKind("filtered", SeverityNotice, Relayed)
	// A resource that all clients share is full, or was full recently. The resource decides whether that is an outage.
	Full = defineKind("full", SeverityNotice, Relayed)
	// There is no free source port for new connections.
	PortTaken = defineKind("port_taken", SeverityNotice, Relayed)
	// New connections wait at a configured limit.
	MaxConn = defineKind("maxconn", SeverityNotice, Relayed)
	// The worker for TLS, SSH and FTP has exited or does not respond.
	WorkerFailed = defineKind("worker_failed", SeverityNotice, Relayed)
	// A setting of the host keeps the gateway from working.
	HostSetting = defineKind("host_setting", SeverityNotice)
	// The node cannot write to its state_dir.
	DiskFailed = defineKind("disk_failed", SeverityWarning, Relayed, FailsDoctor)
	// The configuration has a warning.
	ConfigWarning = defineKind("config_warning", SeverityPermanent)
	// The last reload failed and was rolled back.
	ReloadFailed = defineKind("reload_failed", SeverityNotice)
	// An address of a virtual IP cannot be added to the host.
	AddressMissing = defineKind("address_missing", SeverityNotice, Relayed)
)

// Findings about the gateways.
var (
	// The gateway runs alone, as configured.
	NoCluster = defineKind("no_cluster", SeverityPermanent, InProtection)
	// This node knows of no active gateway for a virtual IP.
	NoActiveGateway = defineKind("no_active_gateway", SeverityCritical)
	// No second gateway is in sync.
	NoStandby = defineKind("no_standby", SeverityWarning)
	// The connections of a shard are missing from the status.
	Incomplete = defineKind("incomplete", SeverityUnknown)
	// This gateway is active, but the servers' packets to the virtual IP do not reach it.
	RouteLate = defineKind("route_late", SeverityCritical, Relayed)
	// A lease or a change of the voters is waiting for some nodes.
	MissingVotes = defineKind("missing_votes", SeverityNotice)
	// The loss of one more voter would stop the stateful services.
	LastMajority = defineKind("last_majority", SeverityWarning)
	// A live node has no connection to this node.
	NodeUnconnected = defineKind("node_unconnected", SeverityNotice)
	// The notify command of a virtual IP has failed.
	NotifyFailed = defineKind("notify_failed", SeverityNotice, Relayed)
	// Two nodes have the same name.
	SameName = defineKind("same_name", SeverityNotice, FailsDoctor)
	// A live node has a different configuration.
	ConfigDiffers = defineKind("config_differs", SeverityNotice)
	// A live gateway uses different certificates.
	CertificatesDiffer = defineKind("certificates_differ", SeverityNotice)
	// A live gateway has a smaller connection table than the others.
	TableTooSmall = defineKind("table_too_small", SeverityNotice)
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
