package inventory

import (
	"cmp"
	"encoding/json"
	"slices"
)

// ConnGroup describes the connections of a service that were selected for the same reason.
type ConnGroup struct {
	Service     string   `json:"service"`
	Reason      string   `json:"reason"`
	Connections int      `json:"connections"`
	Clients     []string `json:"clients"` // ADDRESS:PORT of the first few
}

// maxClients limits ConnGroup.Clients.
const maxClients = 3

// ConnSummary collects connections by service and reason. The zero value is empty.
type ConnSummary struct{ rows []ConnGroup }

// Add adds a connection. The reason must come from a small set of phrases.
func (s *ConnSummary) Add(c Connection, reason string) {
	row := s.row(c.Service.Name, reason)
	row.Connections++
	if len(row.Clients) < maxClients {
		row.Clients = append(row.Clients, c.Client.String())
	}
}

// Merge adds the connections of another gateway.
func (s *ConnSummary) Merge(other ConnSummary) {
	for _, added := range other.rows {
		row := s.row(added.Service, added.Reason)
		row.Connections += added.Connections
		row.Clients = append(row.Clients, added.Clients...)
		row.Clients = row.Clients[:min(len(row.Clients), maxClients)]
	}
}

// row returns the row of a service and a reason. It adds one if there is none.
func (s *ConnSummary) row(service, reason string) *ConnGroup {
	i := slices.IndexFunc(s.rows, func(row ConnGroup) bool { return row.Service == service && row.Reason == reason })
	if i < 0 {
		i = len(s.rows)
		s.rows = append(s.rows, ConnGroup{Service: service, Reason: reason})
	}
	return &s.rows[i]
}

// MarshalJSON encodes the summary as a list of ConnGroup.
func (s ConnSummary) MarshalJSON() ([]byte, error) { return json.Marshal(s.rows) }

// UnmarshalJSON decodes a list of ConnGroup.
func (s *ConnSummary) UnmarshalJSON(encoded []byte) error { return json.Unmarshal(encoded, &s.rows) }

// Count returns the number of connections.
func (s *ConnSummary) Count() (n int) {
	for _, row := range s.rows {
		n += row.Connections
	}
	return n
}

// List returns the connections sorted by service and reason.
func (s *ConnSummary) List() []ConnGroup {
	return slices.SortedFunc(slices.Values(s.rows), func(a, b ConnGroup) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Reason, b.Reason))
	})
}
