package status

import (
	"cmp"
	"net/netip"
	"slices"
)

// Progress is news about an operator's order that is being carried out.
type Progress struct {
	Cost    []string `json:"cost,omitempty"`    // as in Outcome; it comes once, when the order is in force
	Waiting string   `json:"waiting,omitempty"` // for what the order waits, as a phrase that begins with "until"
}

// Outcome is the result of an operator's order. An order that fails can have one too.
type Outcome struct {
	Cost      []string    `json:"cost,omitempty"`      // what clients or servers lose by the order, in sentences
	Remaining []Remaining `json:"remaining,omitempty"` // the connections for which the order has not reached its aim
	Summary   string      `json:"summary,omitempty"`   // what Remaining lists, and whether it is safe to go on, in sentences
	// Unfinished is true if the order has failed, but is in force: what it waited for has not happened.
	Unfinished bool `json:"unfinished,omitempty"`
}

// Remaining describes those connections of a service for which an order has not reached its aim for the same reason.
type Remaining struct {
	Service     string   `json:"service"`
	Reason      string   `json:"reason"`
	Connections int      `json:"connections"`
	Clients     []string `json:"clients"` // ADDRESS:PORT of the first few
}

// maxClients limits Remaining.Clients.
const maxClients = 3

// Remainder collects connections by service and reason. The zero value is empty.
type Remainder struct{ rows []Remaining }

// Add adds a client's connection. The reason must come from a small set of phrases.
func (r *Remainder) Add(service, reason string, client netip.AddrPort) {
	i := slices.IndexFunc(r.rows, func(row Remaining) bool { return row.Service == service && row.Reason == reason })
	if i < 0 {
		i, r.rows = len(r.rows), append(r.rows, Remaining{Service: service, Reason: reason})
	}
	row := &r.rows[i]
	row.Connections++
	if len(row.Clients) < maxClients {
		row.Clients = append(row.Clients, client.String())
	}
}

// Count returns the number of connections.
func (r *Remainder) Count() (n int) {
	for _, row := range r.rows {
		n += row.Connections
	}
	return n
}

// List returns the connections sorted by service and reason.
func (r *Remainder) List() []Remaining {
	return slices.SortedFunc(slices.Values(r.rows), func(a, b Remaining) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Reason, b.Reason))
	})
}

// Failover is the result of a failover that an operator has ordered. Exactly one of its last three fields is set.
type Failover struct {
	Service string `json:"service"`
	Client  string `json:"client"`
	From    string `json:"from"` // the former primary
	To      string `json:"to"`

	Backup     string `json:"backup,omitempty"`      // the server that has joined the connection since
	AwaitsJoin string `json:"awaits_join,omitempty"` // why none has yet
	CannotJoin string `json:"cannot_join,omitempty"` // why none will
}
