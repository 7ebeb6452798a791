package membership

import (
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"
	"google.golang.org/protobuf/proto"

	"sttcp/takeover/announce"
)

// After an outage, gossip and the link need up to a second to find a node again. A gateway that holds its packets cannot wait so long
// to learn whether it was replaced. So it asks with single datagrams, which also reach a node that gossip has declared dead.

// Terms are the terms of some shards at a node, as a question or as the answer to it.
type Terms struct {
	Node     string
	AskedAt  time.Time // by the clock of the node that has asked
	IsAnswer bool
	byShard  map[uint32]uint64
}

// Of returns the node's term for a shard.
func (t Terms) Of(shard string) (term uint64, exists bool) {
	term, exists = t.byShard[checksum(shard)]
	return term, exists
}

// AskTerms sends this node's terms for some shards to another node, and asks for that node's terms. Either datagram may be lost.
func (g *Gossip) AskTerms(node string, askedAt time.Time, own map[string]uint64) {
	g.sendTerms(node, &TermsMessage{AskedAt: askedAt.UnixNano()}, own)
}

func (g *Gossip) sendTerms(node string, message *TermsMessage, own map[string]uint64) {
	g.mu.Lock()
	address, isKnown := g.addresses[node]
	g.mu.Unlock()
	list := g.list.Load()
	if !isKnown || list == nil {
		return
	}
	g.retryNextHop(address.Addr())
	message.Node, message.Terms = g.cfg.Node.Name, map[uint32]uint64{}
	for shard, term := range own {
		message.Terms[checksum(shard)] = term
	}
	encoded, _ := proto.Marshal(message)                                                    // it fails only for text that is not UTF-8
	_ = list.SendToAddress(memberlist.Address{Addr: address.String(), Name: node}, encoded) // the question is repeated
}

// retryNextHop keeps an ARP request that was lost in the outage from delaying the datagrams for a second.
func (g *Gossip) retryNextHop(to netip.Addr) {
	g.mu.Lock()
	isDue := time.Since(g.retriedAt[to]) >= g.cfg.Cluster.Timing.Heartbeat/2
	if isDue {
		g.retriedAt[to] = time.Now()
	}
	g.mu.Unlock()
	if isDue {
		announce.RetryNextHop(to)
	}
}

// NotifyMsg handles a datagram of sendTerms (memberlist.Delegate).
func (d delegate) NotifyMsg(encoded []byte) {
	var m TermsMessage
	if proto.Unmarshal(encoded, &m) != nil || d.opt.Terms == nil {
		return
	}
	own := d.opt.Terms(Terms{Node: m.Node, AskedAt: time.Unix(0, m.AskedAt), IsAnswer: m.IsAnswer, byShard: m.Terms})
	if len(own) > 0 {
		d.sendTerms(m.Node, &TermsMessage{AskedAt: m.AskedAt, IsAnswer: true}, own)
	}
}
