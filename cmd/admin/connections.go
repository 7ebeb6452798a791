package admin

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"sttcp/proxy/status"
)

// ConnFilter selects connections. An empty field matches all.
type ConnFilter struct {
	Service string `json:"service,omitempty"`
	Client  string `json:"client,omitempty"` // ADDRESS, ADDRESS:PORT or ADDRESS/BITS
	Server  string `json:"server,omitempty"` // server of a leg: NAME or SERVICE/NAME
}

// KillOrder resets connections on the client's and the servers' side.
type KillOrder struct {
	ConnFilter
	Confirmed bool `json:"confirmed,omitempty"` // required if several connections match
}

// find returns the matching connections.
func (f ConnFilter) find(b Backend) ([]status.Connection, error) {
	network, err := netip.ParsePrefix(f.Client)
	if a, e := netip.ParseAddr(f.Client); e == nil {
		network, err = netip.PrefixFrom(a, a.BitLen()), nil
	}
	client, e := netip.ParseAddrPort(f.Client)
	if f.Client != "" && err != nil && e != nil {
		return nil, fmt.Errorf("client %q is not ADDRESS, ADDRESS:PORT or ADDRESS/BITS", f.Client)
	}
	return slices.DeleteFunc(b.Connections(), func(c status.Connection) bool {
		at, _ := netip.ParseAddrPort(c.Client)
		otherClient := f.Client != "" && at != client && !network.Contains(at.Addr())
		return otherClient || (f.Service != "" && f.Service != c.Service) || !f.matchesServer(c)
	}), nil
}

func (f ConnFilter) matchesServer(c status.Connection) bool {
	return f.Server == "" || slices.ContainsFunc(c.Legs, func(l status.Leg) bool {
		return l.Up && (f.Server == l.Server || f.Server == c.Service+"/"+l.Server)
	})
}

func (s *Server) connections(_ context.Context, f ConnFilter) (out Connections, err error) {
	all, err := f.find(s.backend)
	out.Connections = list(all[:min(len(all), maxConnections)])
	out.More = len(all) - len(out.Connections)
	return out, err
}

func (s *Server) kill(ctx context.Context, o KillOrder) (int, error) {
	if o.ConnFilter == (ConnFilter{}) {
		return 0, errors.New("no filter given: set service, client or server")
	}
	found, err := o.find(s.backend)
	switch {
	case err != nil:
		return 0, err
	case len(found) == 0:
		return 0, errors.New("no open connection matches")
	case len(found) > 1 && !o.Confirmed:
		return 0, fmt.Errorf("%d connections match; use --yes to reset them all", len(found))
	}
	var ids []uint64
	for _, c := range found {
		ids = append(ids, c.ID)
	}
	if err := s.backend.Kill(ctx, ids); err != nil {
		return 0, err
	}
	s.o.Log.Info("connections killed", "service", o.Service, "client", o.Client, "server", o.Server, "connections", len(ids))
	return len(ids), nil
}
