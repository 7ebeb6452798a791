package cluster

import (
	"context"
	"errors"
	"slices"
	"time"

	"sttcp/cluster/link"
)

// AcceptCalls makes this node accept the calls of others. Call it before Start.
func (m *Member) AcceptCalls(accept func(node string) link.Responder) { m.accept = accept }

func (h handler) Accept(node string) (link.Responder, error) {
	if h.accept == nil {
		return nil, errors.New("it has no virtual IP with spread")
	}
	return h.accept(node), nil
}

// Ask sends a request within a call, and returns the response. See link.Call.Ask.
type Ask func(request []byte, progress func([]byte)) ([]byte, error)

// Call begins a call to another node, which lasts until ctx ends.
func (m *Member) Call(ctx context.Context, node string) (Ask, error) {
	m.mu.Lock()
	known := m.peers[node]
	m.mu.Unlock()
	if known == nil {
		return nil, errors.New("gossip has not found it")
	}
	call, err := m.link.Call(ctx, node, known.Link)
	if err != nil {
		return nil, err
	}
	return call.Ask, nil
}

// WatchShards returns a function that lists the shards that this gateway has served without a break since now. What the
// gateway has counted in between includes all their connections.
func (m *Member) WatchShards() (kept func() []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	since := time.Now()
	served := slices.DeleteFunc(slices.Clone(m.elections), func(e *Election) bool { return !e.keepsServing() })
	return func() (names []string) {
		m.mu.Lock()
		defer m.mu.Unlock()
		for _, e := range served {
			if e.keepsServing() && e.relinquishedAt.Before(since) {
				names = append(names, e.cfg.Name)
			}
		}
		return names
	}
}

// keepsServing reports whether this gateway serves the shard, and has not begun to give it up. The caller holds Member.mu.
func (e *Election) keepsServing() bool {
	elected := e.machine.State()
	return e.serving && elected.Active && elected.Successor == "" && e.mayServe()
}
