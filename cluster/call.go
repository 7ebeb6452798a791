package cluster

import (
	"context"
	"errors"

	"sttcp/cluster/link"
	"sttcp/cluster/role"
)

// AcceptCalls lets other nodes send this node requests for operators' commands (see Call). Call it before Start.
func (l *LocalNode) AcceptCalls(accept func(node string) link.Responder) { l.accept = accept }

func (h linkHandler) Accept(node string) (link.Responder, error) {
	if h.accept == nil {
		return nil, errors.New("it accepts no commands")
	}
	return h.accept(node), nil
}

// RequestFunc sends a request within a call and returns the response. See link.Call.Ask.
type RequestFunc func(request []byte, progress func([]byte)) ([]byte, error)

// Call opens a stream for requests to another node. The stream lasts until ctx ends.
func (l *LocalNode) Call(ctx context.Context, node string) (RequestFunc, error) {
	l.mu.Lock()
	known := l.peers[node]
	l.mu.Unlock()
	if known == nil {
		return nil, errors.New("gossip has not discovered the node")
	}
	call, err := l.link.Call(ctx, node, known.Link)
	if err != nil {
		return nil, err
	}
	return call.Ask, nil
}

// WatchShards starts watching the shards that this gateway serves. The returned function lists those that it has served
// without interruption since. A count of connections made in between is complete only for these shards.
func (l *LocalNode) WatchShards() (kept func() []string) {
	since := now()
	hasServed := func(machine *role.StateMachine) bool { return machine.HasServedSince(since) }
	served := l.electionsWhere(hasServed)
	return func() (names []string) {
		for _, e := range served {
			if query(e, hasServed) {
				names = append(names, e.cfg.Name)
			}
		}
		return names
	}
}
