package inventory

import (
	"cmp"
	"encoding/json"
	"slices"
)

// Remaining describes those connections of a service that were selected for the same reason.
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

// Add adds a connection. The reason must come from a small set of phrases.
func (r *Remainder) Add(c Connection, reason string) {
	row := r.row(c.Service.Name, reason)
	row.Connections++
	if len(row.Clients) < maxClients {
		row.Clients = append(row.Clients, c.Client.String())
	}
}

// Merge adds the connections of another gateway.
func (r *Remainder) Merge(other Remainder) {
	for _, added := range other.rows {
		row := r.row(added.Service, added.Reason)
		row.Connections += added.Connections
		row.Clients = append(row.Clients, added.Clients...)
		row.Clients = row.Clients[:min(len(row.Clients), maxClients)]
	}
}

// row returns the row of a service and a reason. It adds one if there is none.
func (r *Remainder) row(service, reason string) *Remaining {
	i := slices.IndexFunc(r.rows, func(row Remaining) bool { return row.Service == service && row.Reason == reason })
	if i < 0 {
		i = len(r.rows)
		r.rows = append(r.rows, Remaining{Service: service, Reason: reason})
	}
	return &r.rows[i]
}

// MarshalJSON encodes the remainder as a list of Remaining.
func (r Remainder) MarshalJSON() ([]byte, error) { return json.Marshal(r.rows) }

// UnmarshalJSON decodes a list of Remaining.
func (r *Remainder) UnmarshalJSON(encoded []byte) error { return json.Unmarshal(encoded, &r.rows) }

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
