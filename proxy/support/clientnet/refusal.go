package clientnet

// Refusal is the reason why a service's access keys refuse a new connection. The status, the metrics and the log show its value.
type Refusal string

// The reasons.
const (
	Denied      Refusal = "denied"       // by allow or deny
	RateLimited Refusal = "rate_limited" // by maxrate_per_client
)

// Refusals lists all reasons.
var Refusals = []Refusal{Denied, RateLimited}

// RatedClients is the number of addresses whose rate a service tracks. Further addresses are not limited, because otherwise a flood from
// many addresses would lock all new clients out.
const RatedClients = 1 << 16
