package survey

import (
	"cmp"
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
	i := slices.IndexFunc(r.rows, func(row Remaining) bool { return row.Service == c.Service.Name && row.Reason == reason })
	if i < 0 {
		i = len(r.rows)
		r.rows = append(r.rows, Remaining{Service: c.Service.Name, Reason: reason})
	}
	row := &r.rows[i]
	row.Connections++
	if len(row.Clients) < maxClients {
		row.Clients = append(row.Clients, c.Client.String())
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
