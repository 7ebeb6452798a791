package servers

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"
)

// Record contains the decisions about a group's servers. It is stored on disk, and in a cluster also by other nodes.
type Record struct {
	Ballot uint64 `json:"epoch"`  // ballot of the lease that the gateway had when it wrote the record
	Number uint64 `json:"number"` // increases by one with each record
	// Plane is the name of the connection table in which stateful connections may be open. It is empty after a clean
	// stop. If a process starts with another table, connections were lost, and only the primary counts as in sync.
	Plane   string         `json:"plane,omitempty"`
	Primary string         `json:"primary"`
	Servers []ServerRecord `json:"servers"`
	// Frozen contains the frozen services, each with the time when the freeze began.
	Frozen map[string]time.Time `json:"frozen,omitempty"`
}

// ServerRecord contains the decisions about one server.
type ServerRecord struct {
	Name     string `json:"name"`
	Order    Order  `json:"order,omitempty"`
	Stale    *Note  `json:"stale,omitempty"`
	Doubtful *Note  `json:"doubtful,omitempty"`
	Missed   *Note  `json:"missed,omitempty"`
	// Services contains what the health checks have found, by the name of the service.
	Services map[string]ProgramRecord `json:"services,omitempty"`
}

// ProgramRecord contains what the health checks have found about one service on one server, and its orders.
type ProgramRecord struct {
	Down     string `json:"down,omitempty"`     // reason why the checks fail; "" if they succeed
	Hangs    bool   `json:"hangs,omitempty"`    // it is down because connections found that it does not answer; its port still accepts them
	Waits    bool   `json:"waits,omitempty"`    // the server was down, and will be used only after `sttcp server ready`
	Identity string `json:"identity,omitempty"` // text that health.expect has captured
	Order    Order  `json:"order,omitempty"`    // an operator's order that concerns only this service

	// LacksUpload: the server has missed part of an FTP upload, and will be used only after `sttcp server ready`.
	LacksUpload bool `json:"lacks_upload,omitempty"`
}

// Note is the reason for a server's state, and the time when it began.
type Note struct {
	Reason string    `json:"reason"`
	Since  time.Time `json:"since"`
}

// Order is an operator's order about a server that stays in force.
type Order string

const (
	NoOrder Order = ""
	Drain   Order = "drain" // the server gets no new connections
	Maint   Order = "maint" // the server gets no connections at all
)

// Encode returns the record as one line of JSON.
func (r Record) Encode() ([]byte, error) {
	b, err := json.Marshal(r)
	if err != nil {
		return nil, fmt.Errorf("encode record of servers: %w", err)
	}
	return b, nil
}

// Decode reads a record that Encode has written. It refuses unknown fields.
func Decode(b []byte) (Record, error) {
	var r Record
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	err := d.Decode(&r)
	if err == nil {
		if _, more := d.Token(); !errors.Is(more, io.EOF) {
			err = errors.New("more follows")
		}
	}
	if err == nil {
		err = r.check()
	}
	if err != nil {
		return Record{}, fmt.Errorf("decode record of servers: %w", err)
	}
	return r, nil
}

// check returns an error if a record is inconsistent, so that no Group can have written it.
func (r Record) check() error {
	names := map[string]bool{}
	for _, s := range r.Servers {
		switch {
		case s.Name == "" || names[s.Name]:
			return fmt.Errorf("server %q: name is missing or not unique", s.Name)
		case s.Order != NoOrder && s.Order != Drain && s.Order != Maint:
			return fmt.Errorf("server %s: unknown order %q", s.Name, s.Order)
		}
		names[s.Name] = true
	}
	if !names[r.Primary] {
		return fmt.Errorf("primary %q is not among the servers", r.Primary)
	}
	return nil
}

// clone returns a copy that shares no mutable data with r.
func (r Record) clone() Record {
	r.Servers = slices.Clone(r.Servers)
	for i := range r.Servers {
		r.Servers[i].Services = maps.Clone(r.Servers[i].Services)
	}
	r.Frozen = maps.Clone(r.Frozen)
	return r
}

// Rename returns a copy in which each server in from has the name at the same index in to.
func (r Record) Rename(from, to []string) Record {
	out := r.clone()
	for i, s := range r.Servers {
		if n := slices.Index(from, s.Name); n >= 0 && n < len(to) {
			if out.Servers[i].Name = to[n]; s.Name == r.Primary {
				out.Primary = to[n]
			}
		}
	}
	return out
}

// adaptTo adapts the record to a changed configuration. In a stateful group, a new server is stale if another server is
// known, or if one was stale: the new server may be that one with another name.
func (r Record) adaptTo(c *Config, now time.Time) Record {
	out := Record{Ballot: r.Ballot, Number: r.Number, Plane: r.Plane, Frozen: map[string]time.Time{}}
	newIsStale := c.stateful() && slices.ContainsFunc(r.Servers, func(s ServerRecord) bool {
		return s.Stale != nil || s.Missed != nil || slices.Contains(c.Servers, s.Name)
	})
	for _, name := range c.Servers {
		s := r.server(name)
		if s == nil {
			s = &ServerRecord{Name: name}
			if newIsStale {
				s.Stale = &Note{"new in the configuration", now}
			}
		}
		if !c.stateful() {
			s = &ServerRecord{Name: name, Order: s.Order, Services: s.Services}
		}
		out.Servers = append(out.Servers, *s)
	}
	out.Primary = r.Primary
	if out.server(r.Primary) == nil {
		out.Primary = out.firstInSync()
	}
	for _, s := range c.Services {
		if since, ok := r.Frozen[s.Name]; ok {
			out.Frozen[s.Name] = since
		}
	}
	return out.clone()
}

// server returns the record of the server with a name, or nil.
func (r Record) server(name string) *ServerRecord {
	for i := range r.Servers {
		if r.Servers[i].Name == name {
			return &r.Servers[i]
		}
	}
	return nil
}

// firstInSync returns the first server that is not stale, or the first one if all are.
func (r Record) firstInSync() string {
	for _, s := range r.Servers {
		if s.Stale == nil {
			return s.Name
		}
	}
	return r.Servers[0].Name
}
