// Package status builds what a gateway reports to operators: the status of services, servers and connections, findings, and the log of
// closed connections. It reads the published state and inventories of the connections, but makes no decisions.
//
// Scripts depend on the JSON keys: keep them and their meaning.
package status

import (
	"time"

	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/servers"
	"sttcp/proxy/streams/join"
	"sttcp/proxy/streams/order"
	"sttcp/proxy/types/conn"
)

// LogServerState is the log message for a change of Server.State. Package events matches on this text.
const LogServerState = "server state changed"

// Service is the status of a service.
type Service struct {
	Name        string   `json:"name"`
	VirtualIP   string   `json:"virtual_ip"` // the name of its virtual IP
	Addresses   []string `json:"addresses"`  // each with the ports, such as "10.9.0.100:80,443"
	Legs        int      `json:"legs"`       // as configured
	Check       string   `json:"check"`      // human-readable description of the health check
	Connections int      `json:"connections"`
	// ProtectedConnections is the number of connections that would survive the loss of a server now.
	ProtectedConnections int `json:"two_legs"`
	// UnprotectedConnections is the number of connections that would not survive. It excludes closing connections whose
	// responses are complete.
	UnprotectedConnections int  `json:"unprotected_connections,omitempty"`
	HalfOpen               int  `json:"half_open"` // not counted in Connections: connections whose handshake is not complete
	Queued                 int  `json:"queued"`    // not counted in Connections: clients that wait at a maxconn, or for a promotion
	Frozen                 bool `json:"frozen"`    // an operator has frozen the service
	// FreezeID identifies the freeze. ThawAt is when its time limit ends it, if it has a limit.
	FreezeID string    `json:"freeze_id,omitempty"`
	ThawAt   time.Time `json:"thaw_at,omitzero"`
	// AtFormerAddresses is the number of connections to addresses that the service no longer has. It is 0 without a cluster.
	AtFormerAddresses int `json:"-"`
	// Spreads is true if all shards of its virtual IP receive connections.
	Spreads bool `json:"spreads,omitempty"`
	// LagLimitSeconds is the lag.limit in effect. If the file does not give that key, slow responses raise it above the default.
	LagLimitSeconds  float64 `json:"lag_limit_seconds"`
	IsLagLimitRaised bool    `json:"lag_limit_raised,omitempty"`
	// Termination is what the worker terminates: "tls", "ssh", or "tcp" with only accept_proxy. Such connections die with the gateway's
	// machine.
	Termination string `json:"termination,omitempty"`

	// The following counters start when the data plane is first configured with the service.
	Accepted uint64 `json:"accepted"`
	BytesIn  uint64 `json:"bytes_in"`  // bytes that clients have sent
	BytesOut uint64 `json:"bytes_out"` // bytes that were sent to clients
	// DuplicateWrites is the number of unsafe HTTP requests that both servers of a stateless service have received.
	DuplicateWrites uint64 `json:"duplicate_writes,omitempty"`
	// Turns counts the waits that serialize: true causes.
	Turns order.Counts `json:"turns,omitzero"`
	// Drifts is the number of SSH channels and FTP uploads after which a server may differ from the others, since the daemon started.
	Drifts uint64 `json:"drifts,omitempty"`
	// Refused is the number of new connections that allow, deny and maxrate_per_client have refused since the daemon started. It
	// has an entry for each clientnet.Refusal.
	Refused map[string]uint64 `json:"refused,omitempty"`
	// Ended is the number of closed connections since the daemon started, by reason.
	Ended         map[string]uint64 `json:"ended"`
	FailureCounts                   // summed over its servers
	// Responses is also summed over its servers.
	Responses *ResponseCounts `json:"responses,omitempty"`

	ProtectionInputs ProtectionInputs `json:"-"`
	// Protection is what the loss of a server would mean now. The next four fields repeat it; admin.Status.Protection shows it.
	Protection Protection `json:"-"`
	// Protected is true if the service would survive the loss of a server now. Otherwise Unprotected is the
	// reason, and Help is a command or configuration key that helps.
	Protected   bool   `json:"protected"`
	Unprotected string `json:"unprotected,omitempty"`
	Unverified  bool   `json:"unverified,omitempty"` // no problem is known, but evidence is missing; see Unprotected
	Help        string `json:"help,omitempty"`

	Joins *JoinCounts `json:"joins,omitempty"` // nil if the service has no session
	// Resync is absent if no `sttcp resync` for the service has reported to this daemon.
	Resync ResyncStatus `json:"resync,omitzero"`
}

// JoinCounts holds the join statistics of a service with a session. The counters start with the daemon.
type JoinCounts struct {
	Joined       uint64            `json:"joined"`        // legs added to open connections
	Failed       map[string]uint64 `json:"failed"`        // failed joins, by reason
	Sessions     int               `json:"sessions"`      // connections whose streams the gateway follows now; on a standby: its checkpoints
	JournalBytes int               `json:"journal_bytes"` // memory of their journals and buffers

	Differences join.ResumeMismatches `json:"differences,omitzero"`
}

// Workers is the status of the processes that terminate TLS, SSH and FTP.
type Workers struct {
	Processes []Worker `json:"processes"` // oldest first
	Restarts  uint64   `json:"restarts"`  // how often a worker has failed since the daemon started
}

// Worker is the status of a worker.
type Worker struct {
	PID     int    `json:"pid"`
	State   string `json:"state"`   // starting, accepting, draining, stopping, aborting or silent
	Clients int    `json:"clients"` // including those that have not finished their handshake or login
}

// Server is the status of a service's server.
type Server struct {
	Service   string        `json:"service"`
	Name      string        `json:"name"`
	Address   string        `json:"address"` // "" while its host name does not resolve
	HostName  string        `json:"host_name,omitempty"`
	State     servers.State `json:"state"`
	Reason    string        `json:"reason,omitempty"` // why the server is in this state
	Since     time.Time     `json:"since"`            // time of the last change of the state
	Healthy   bool          `json:"healthy"`          // false while the health checks find the server down
	Legs      int           `json:"legs"`             // number of connections that have a leg at this server
	Primaries int           `json:"primaries"`        // number of connections of which this server is the primary
	// AdminState is "drain" or "maint" if an operator has taken the server out. State does not show that for a stale server.
	AdminState servers.AdminState `json:"admin_state,omitempty"`
	// CopyFrom is the name of the server whose data should be copied to a stale or diverged server. It is empty if no source is safe.
	CopyFrom string `json:"copy_from,omitempty"`
	// AwaitsCheck qualifies Healthy for a server with CopyFrom: no check has confirmed Healthy since the state began, so the server may
	// have died without the checks having noticed.
	AwaitsCheck bool `json:"awaits_check,omitempty"`
	// DataLoss is why the server may have lost data although it is in use.
	DataLoss string `json:"data_loss,omitempty"`
	// WaitSeconds is how long clients have waited for this server while their other server was ahead, since the daemon started.
	WaitSeconds float64 `json:"wait_seconds,omitempty"`
	// IsLocal is true if the server has an address of this gateway's host. admin.Status.Protection shows the consequence.
	IsLocal bool `json:"-"`
	// Incomplete is true if a shard is missing from the counts and the state; see the finding of the same name.
	Incomplete bool `json:"incomplete,omitempty"`
	FailureCounts
	Responses *ResponseCounts `json:"responses,omitempty"` // nil unless the gateway frames the service's HTTP
}

// FailureCounts counts how a server's failures and drains have affected clients since the daemon started.
type FailureCounts struct {
	SavedRequests     uint64 `json:"saved_requests"`     // requests that another server answered or resumed
	FailedConnections uint64 `json:"failed_connections"` // connections that ended with an error or without a complete response
}

// Connection is the status of an open connection.
type Connection struct {
	Service     string `json:"service"`
	ID          uint64 `json:"id"` // identifies the connection for Kill
	Client      string `json:"client"`
	Address     string `json:"address"` // virtual IP and port to which the client connected
	Primary     string `json:"primary"` // the server whose responses the client receives
	In          uint64 `json:"in"`      // number of bytes that the client has sent
	Out         uint64 `json:"out"`     // number of bytes that were sent to the client
	AgeMS       int64  `json:"age_ms"`
	IdleMS      int64  `json:"idle_ms"`               // time since the last data, as idle_timeout counts it
	SilenceMS   int64  `json:"silence_ms"`            // time since the last packet, including keep-alives and the replies to probes
	Termination string `json:"termination,omitempty"` // as in Service
	Gateway     string `json:"gateway,omitempty"`     // the one that serves it; only if a virtual IP has spread
	Shard       int    `json:"-"`                     // see conn.Conn

	// Protected is true if the connection would survive the loss of a server now. Otherwise Risk is the reason, and
	// Unprotected is its sentence.
	Protected   bool               `json:"protected"`
	Risk        inventory.RiskKind `json:"risk,omitempty"`
	Unprotected string             `json:"unprotected,omitempty"`
	Unverified  bool               `json:"unverified,omitempty"` // no problem is known, but evidence is missing; see Unprotected
	// Resumes is why a connection with one leg is protected: "between requests" or "safe request". If the response has already begun, a
	// condition is appended.
	Resumes string `json:"resumes,omitempty"`

	// Unanswered is true if the gateway has seen no response to the last request. Such a connection prevents a freeze.
	Unanswered bool `json:"unanswered,omitempty"`

	// CannotJoin is the reason why no server can join the connection now. If it is empty, a join can still fail.
	CannotJoin  string `json:"cannot_join,omitempty"`
	AwaitsJoin  string `json:"awaits_join,omitempty"`  // why a connection that needs a new leg, and can join, has not received one yet
	JoinFailure string `json:"join_failure,omitempty"` // why its last join failed, if it did
	Joins       int    `json:"joins,omitempty"`        // number of legs that have joined since this daemon began following it

	Legs []Leg `json:"legs"`
}

// Leg is the status of a leg.
type Leg struct {
	Server string `json:"server"`
	Up     bool   `json:"up"` // false if the connection continues without this server
}

// ConnectionID converts a connection's ID to the form in Connection.
func ConnectionID(id conn.ID) uint64 { return uint64(id.Generation)<<32 | uint64(id.Slot) }
