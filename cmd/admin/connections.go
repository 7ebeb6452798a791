package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"sttcp/proxy/ops"
	"sttcp/proxy/status"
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
	if address, err := netip.ParseAddr(filter); err == nil {
		return func(client netip.AddrPort) bool { return client.Addr() == address }, nil
	}
	if network, err := netip.ParsePrefix(filter); err == nil {
		return func(client netip.AddrPort) bool { return network.Contains(client.Addr()) }, nil
	}
	if one, err := netip.ParseAddrPort(filter); err == nil {
		return func(client netip.AddrPort) bool { return client == one }, nil
	}
	return nil, fmt.Errorf("client %q is not ADDRESS, ADDRESS:PORT or ADDRESS/BITS", filter)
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

// connections lists the first maxConnections by service and age. It never holds more than twice as many.
func (s *Server) connections(_ context.Context, f ConnFilter) (out Connections, err error) {
	var first []status.Connection
	trim := func() {
		slices.SortFunc(first, func(a, b status.Connection) int {
			return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(b.AgeMS, a.AgeMS), cmp.Compare(a.ID, b.ID))
		})
		kept := min(len(first), maxConnections)
		first, out.More = first[:kept], out.More+len(first)-kept
	}
	err = f.find(s.backend, func(c status.Connection) {
		first = append(first, c)
		if len(first) == 2*maxConnections {
			trim()
		}
	})
	trim()
	out.Connections = list(first)
	return out, err
}

func (s *Server) kill(ctx context.Context, o KillRequest) (int, error) {
	if o.ConnFilter == (ConnFilter{}) {
		return 0, errors.New("no filter given: set service, client or server")
	}
	var ids []uint64
	err := o.find(s.backend, func(c status.Connection) { ids = append(ids, c.ID) })
	switch {
	case err != nil:
		return 0, err
	case len(ids) == 0:
		return 0, s.errNoMatch()
	case len(ids) > 1 && !o.Confirmed:
		return 0, fmt.Errorf("%d connections match; use --yes to reset them all", len(ids))
	}
	if err := s.backend.Kill(ctx, ids); err != nil {
		return 0, err
	}
	s.o.Log.Info("connections killed", "service", o.Service, "client", o.Client, "server", o.Server, "connections", len(ids))
	return len(ids), nil
}

// errNoMatch returns the error of an operation whose filter matches no connection.
func (s *Server) errNoMatch() error {
	return errors.New(strings.Join(append([]string{"no open connection matches"}, s.backend.Status().Referrals()...), "; "))
}

// failOver drops the primary leg of the only connection that matches.
func (s *Server) failOver(ctx context.Context, f ConnFilter) (done ops.Failover, err error) {
	var last status.Connection
	matches := 0
	err = f.find(s.backend, func(c status.Connection) { last, matches = c, matches+1 })
	switch {
	case err != nil:
		return done, err
	case matches == 0:
		return done, s.errNoMatch()
	case matches > 1:
		return done, fmt.Errorf("%d connections match; name one of those that sttcp connections lists, such as %s", matches, last.Client)
	}
	ctx, cancel := s.untilClosing(ctx)
	defer cancel()
	if done, err = s.backend.FailOver(ctx, last.ID); err != nil {
		return done, fmt.Errorf("fail over the connection of %s: %w", last.Client, cmp.Or(context.Cause(ctx), err))
	}
	s.o.Log.Info("command carried out", "op", "failover", "service", done.Service, "client", done.Client)
	return done, nil
}
