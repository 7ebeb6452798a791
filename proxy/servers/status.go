package servers

import "time"

// State is the state of a server for a service as operators see it.
type State string

const (
	Up       State = "up"
	Down     State = "down"           // the health checks fail
	Drained  State = "drained"        // an operator has decided that the server gets no new connections
	InMaint  State = "in maintenance" // an operator has decided that the server gets no connections
	Stale    State = "stale"          // the server is missing data
	Diverged State = "diverged"       // the server responded differently, and does not become primary automatically
)

// Status is the state of a server, with the reason.
type Status struct {
	State  State
	Reason string // empty if State is Up
	// IsOfOtherService qualifies Stale: the machine is missing data of another service, but not of this service.
	IsOfOtherService bool
}

// Redundancy describes whether a service's connections would survive the loss of any one server now. With one leg, it
// describes whether another server could take the clients.
type Redundancy struct {
	Protected  bool   `json:"protected"`
	Unverified bool   `json:"unverified"` // no problem is known, but protection cannot be confirmed
	Out        bool   `json:"out"`        // clients get no service now
	Reason     string `json:"reason"`     // reason why a connection could end, or why clients get no service
	Help       string `json:"help"`       // command or configuration key that solves the problem

	// Until is when this result expires, because a past difference between the responses is no longer taken into account. Zero
	// means never.
	Until time.Time `json:"-"`

	// LacksComparison qualifies Protected: no matching responses have been reported to the group since the last difference
	// expired. An open connection may still show some.
	LacksComparison bool `json:"lacks_comparison"`
	// LastDifference qualifies Protected: it describes the last difference between the responses, if there has been one.
	LastDifference string `json:"last_difference,omitempty"`

	// MayHaveReplica means that the service has one leg and that a server explicitly declines clients in its health check. That
	// need not be a fault: a database's replica does so by design.
	MayHaveReplica bool `json:"may_have_replica"`
}
