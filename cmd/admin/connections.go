package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"sttcp/proxy/operator/ops"
	"sttcp/proxy/operator/status"
)

// ConnFilter selects connections. An empty field matches all.
type ConnFilter struct {
	Service string `json:"service,omitempty"`
	Client  string `json:"client,omitempty"` // ADDRESS, ADDRESS:PORT or ADDRESS/BITS
	Server  string `json:"server,omitempty"` // server of a leg: NAME or SERVICE/NAME
}

// KillRequest resets connections on the client's and the servers' side.
type KillRequest struct {
	ConnFilter
	Confirmed bool `json:"confirmed,omitempty"` // required if several connections match
}

// selectClients returns a function that reports whether a client matches a filter such as ConnFilter.Client.
func selectClients(filter string) (isChosen func(netip.AddrPort) bool, err error) {
	if filter == "" {
		return func(netip.AddrPort) bool { return true }, nil
	}
	network, port, err := parseClients(filter)
	if err != nil {
		return nil, err
	}
	return func(client netip.AddrPort) bool {
		return network.Contains(client.Addr()) && (port == 0 || port == client.Port())
	}, nil
}

// parseClients returns the addresses and the port that a filter selects. The port is 0 if the filter names none.
func parseClients(filter string) (network netip.Prefix, port uint16, err error) {
	if address, err := netip.ParseAddr(filter); err == nil {
		return netip.PrefixFrom(address, address.BitLen()), 0, nil
	}
	if network, err := netip.ParsePrefix(filter); err == nil {
		return network, 0, nil
	}
	if client, err := netip.ParseAddrPort(filter); err == nil && client.Port() != 0 {
		return netip.PrefixFrom(client.Addr(), client.Addr().BitLen()), client.Port(), nil
	}
	return network, 0, fmt.Errorf("client %q is not ADDRESS, ADDRESS:PORT or ADDRESS/BITS", filter)
}

// find calls do for each matching connection.
func (f ConnFilter) find(b Backend, do func(status.Connection)) error {
	isChosen, err := selectClients(f.Client)
	if err != nil {
		return err
	}
	for c := range b.Connections {
		at, _ := netip.ParseAddrPort(c.Client)
		otherService := f.Service != "" && f.Service != c.Service
		if isChosen(at) && !otherService && f.matchesServer(c) {
			do(c)
		}
	}
	return nil
}

func (f ConnFilter) matchesServer(c status.Connection) bool {
	return f.Server == "" || slices.ContainsFunc(c.Legs, func(l status.Leg) bool {
		return l.Up && (f.Server == l.Server || f.Server == c.Service+"/"+l.Server)
	})
}

// ConnectionTable contains the connections that an operator can list and end.
type ConnectionTable interface {
	// List returns the first maxConnections that match, by service and age.
	List(context.Context, ConnFilter) (Connections, error)
	// ResetAll resets all matching connections and returns how many there were.
	ResetAll(context.Context, ConnFilter) (int, error)
	// Reset resets a connection that List has returned, and DropPrimary makes it fail over.
	Reset(context.Context, status.Connection) error
	DropPrimary(context.Context, status.Connection) (ops.Failover, error)
}

// TableOf returns a ConnectionTable with only the connections of b's own gateway.
func TableOf(b Backend) ConnectionTable { return localConnTable{b} }

type localConnTable struct{ backend Backend }

// List trims its result while it scans, so that it never holds more than twice maxConnections entries in memory.
func (t localConnTable) List(_ context.Context, f ConnFilter) (out Connections, err error) {
	err = f.find(t.backend, func(c status.Connection) {
		out.Connections = append(out.Connections, c)
		if len(out.Connections) == 2*maxConnections {
			out.trim()
		}
	})
	out.trim()
	return out, err
}

func (t localConnTable) ResetAll(ctx context.Context, f ConnFilter) (int, error) {
	var ids []uint64
	err := f.find(t.backend, func(c status.Connection) { ids = append(ids, c.ID) })
	if err != nil || len(ids) == 0 {
		return 0, err
	}
	if err := t.backend.Kill(ctx, ids); err != nil {
		return 0, err
	}
	return len(ids), nil
}

func (t localConnTable) Reset(ctx context.Context, c status.Connection) error {
	return t.backend.Kill(ctx, []uint64{c.ID})
}

func (t localConnTable) DropPrimary(ctx context.Context, c status.Connection) (ops.Failover, error) {
	return t.backend.FailOver(ctx, c.ID)
}

// Merge adds the list of another gateway.
func (c *Connections) Merge(other Connections) {
	c.Connections = append(c.Connections, other.Connections...)
	c.More += other.More
	c.trim()
}

// trim sorts the list and keeps the first maxConnections.
func (c *Connections) trim() {
	slices.SortFunc(c.Connections, func(a, b status.Connection) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(b.AgeMS, a.AgeMS), cmp.Compare(a.ID, b.ID))
	})
	kept := min(len(c.Connections), maxConnections)
	c.More += len(c.Connections) - kept
	c.Connections = list(c.Connections[:kept])
}

// findOne returns one matching connection, and the number of matches. It fails if nothing matches, or if an unreachable gateway could have
// more matches.
func (s *Server) findOne(ctx context.Context, f ConnFilter) (c status.Connection, matches int, err error) {
	found, err := s.table.List(ctx, f)
	if err != nil {
		return c, 0, err
	}
	isNamed := func(c status.Connection) bool { return c.Client == f.Client }
	switch {
	case found.Unknown != "" && !slices.ContainsFunc(found.Connections, isNamed):
		return c, 0, fmt.Errorf("nothing has changed, because it is unknown which connections match: %s", found.Unknown)
	case len(found.Connections) == 0:
		return c, 0, s.errNoMatch()
	}
	return found.Connections[len(found.Connections)-1], len(found.Connections) + found.More, nil
}

func (s *Server) kill(ctx context.Context, o KillRequest) (int, error) {
	if o.ConnFilter == (ConnFilter{}) {
		return 0, errors.New("no filter given: set service, client or server")
	}
	reset := s.resetOnly
	if o.Confirmed {
		reset = s.table.ResetAll
	}
	n, err := reset(ctx, o.ConnFilter)
	if n == 0 && err == nil {
		return 0, s.errNoMatch()
	}
	if n > 0 {
		s.o.Log.Info("connections killed", "service", o.Service, "client", o.Client, "server", o.Server, "connections", n)
	}
	return n, err
}

// resetOnly resets the only connection that matches.
func (s *Server) resetOnly(ctx context.Context, f ConnFilter) (int, error) {
	c, matches, err := s.findOne(ctx, f)
	if err != nil {
		return 0, err
	}
	if matches > 1 {
		return 0, fmt.Errorf("%d connections match; use --yes to reset them all", matches)
	}
	if err := s.table.Reset(ctx, c); err != nil {
		return 0, err
	}
	return 1, nil
}

// errNoMatch returns the error of an operation whose filter matches no connection.
func (s *Server) errNoMatch() error {
	return errors.New(strings.Join(append([]string{"no open connection matches"}, s.backend.Status().StandbyHints()...), "; "))
}

// failOver drops the primary leg of the only connection that matches.
func (s *Server) failOver(ctx context.Context, f ConnFilter) (done ops.Failover, err error) {
	c, matches, err := s.findOne(ctx, f)
	if err != nil {
		return done, err
	}
	if matches > 1 {
		return done, fmt.Errorf("%d connections match; specify one from the output of sttcp connections, such as %s", matches, c.Client)
	}
	ctx, cancel := s.untilClosing(ctx)
	defer cancel()
	if done, err = s.table.DropPrimary(ctx, c); err != nil {
		return done, fmt.Errorf("fail over the connection from %s: %w", c.Client, cmp.Or(context.Cause(ctx), err))
	}
	s.o.Log.Info("command executed", "op", "failover", "service", done.Service, "client", done.Client)
	return done, nil
}
