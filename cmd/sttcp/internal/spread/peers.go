package spread

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"sttcp/cluster"
	"sttcp/cmd/sttcp/internal/lists"
	"sttcp/proxy/operator/ops"
)

// peerSession is an RPC session with another gateway. The first request opens the session.
type peerSession struct {
	name string
	call func() (cluster.RequestFunc, error)
	kept []string // the shards that it has served without interruption, as of its last response
	err  error    // why it did not answer; once set, no more requests are sent
}

// newPeer returns a peer whose session lasts until ctx ends.
func (b *Backend) newPeer(ctx context.Context, name string) *peerSession {
	return &peerSession{name: name, call: sync.OnceValues(func() (cluster.RequestFunc, error) { return b.cluster.Call(ctx, name) })}
}

// ask returns the gateway's response. An error means that there is none. progress may be nil.
func (p *peerSession) ask(q request, progress func(ops.Progress)) (response, error) {
	if p.err != nil {
		return response{}, p.err
	}
	r, err := p.exchange(q, progress)
	if err != nil {
		p.fail(err)
		return response{}, p.err
	}
	r.gateway = p.name
	p.kept = r.Kept
	return r, nil
}

func (p *peerSession) fail(reason error) {
	p.kept = nil
	p.err = fmt.Errorf("gateway %s does not answer (%w)", p.name, reason)
}

func (p *peerSession) exchange(q request, progress func(ops.Progress)) (r response, err error) {
	encoded, err := json.Marshal(q)
	if err != nil {
		return r, err
	}
	requestFunc, err := p.call()
	if err != nil {
		return r, err
	}
	encoded, err = requestFunc(encoded, func(encoded []byte) {
		var news ops.Progress
		if json.Unmarshal(encoded, &news) == nil && progress != nil {
			progress(news)
		}
	})
	if err == nil {
		err = json.Unmarshal(encoded, &r)
	}
	return r, err
}

// delegate asks another gateway to execute a whole command.
func (b *Backend) delegate(ctx context.Context, gateway string, q request, progress func(ops.Progress)) (response, error) {
	ctx, hangUp := context.WithCancel(ctx)
	defer hangUp()
	r, err := b.newPeer(ctx, gateway).ask(q, progress)
	if err != nil {
		return r, fmt.Errorf("the result is unknown: %w; sttcp status shows whether the command took effect", err)
	}
	return r, r.err()
}

// peerSet is the set of other gateways that one command must ask, because they serve its shards. The caller handles the local
// connections itself and then calls Gap to learn whether the combined result is complete.
type peerSet struct {
	shards  []string
	holders map[string]string // each shard's gateway when the command began
	peers   []*peerSession
	kept    func() []string // returns the shards that this gateway has served without interruption
}

// newPeerSet returns a peerSet whose calls last until ctx ends.
func (b *Backend) newPeerSet(ctx context.Context, shards []string) *peerSet {
	p := &peerSet{shards: shards, holders: map[string]string{}, kept: b.cluster.WatchShards()}
	for _, v := range b.cluster.VirtualIPs() {
		p.holders[v.Name] = v.Active
		isElsewhere := v.Active != "" && v.Active != b.self
		if slices.Contains(shards, v.Name) && isElsewhere && p.peer(v.Active) == nil {
			p.peers = append(p.peers, b.newPeer(ctx, v.Active))
		}
	}
	return p
}

// peer returns the named gateway, or nil.
func (p *peerSet) peer(name string) *peerSession {
	return lists.Find(p.peers, func(other *peerSession) bool { return other.name == name })
}

// ask sends a request to all gateways concurrently and returns the responses of those that answer.
func (p *peerSet) ask(q request) []response {
	responses := make([]response, len(p.peers))
	var asking sync.WaitGroup
	for i, other := range p.peers {
		asking.Go(func() { responses[i], _ = other.ask(q, nil) }) // Gap reports the error
	}
	asking.Wait()
	return slices.DeleteFunc(responses, func(r response) bool { return r.gateway == "" })
}

// Ask implements ops.PeerGateways.
func (p *peerSet) Ask(step ops.Request) (all []ops.Response) {
	for _, r := range p.ask(request{Step: &step}) {
		r.Step.Gateway = r.gateway
		all = append(all, r.Step)
	}
	return all
}

// Gap returns nil if the responses so far cover every shard exactly once. Otherwise it explains why connections may be
// missing.
func (p *peerSet) Gap() error { return p.gapIn(p.shards) }

// gapIn is Gap for some of the peerSet's shards. It gives each reason once.
func (p *peerSet) gapIn(shards []string) error {
	keepers := map[string]int{}
	for _, shard := range p.kept() {
		keepers[shard]++
	}
	for _, other := range p.peers {
		for _, shard := range other.kept {
			keepers[shard]++
		}
	}
	var reasons []string
	for _, shard := range shards {
		if keepers[shard] != 1 {
			reasons = append(reasons, p.whyNotKept(shard))
		}
	}
	if len(reasons) == 0 {
		return nil
	}
	slices.Sort(reasons)
	return errors.New(strings.Join(slices.Compact(reasons), ", and "))
}

func (p *peerSet) whyNotKept(shard string) string {
	holder := p.holders[shard]
	if holder == "" {
		return "a shard has no known gateway"
	}
	if other := p.peer(holder); other != nil && other.err != nil {
		return other.err.Error()
	}
	return "a shard of gateway " + holder + " is moving or has just moved"
}
