package membership

import (
	"hash/crc32"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"
	"google.golang.org/protobuf/proto"
)

// ActiveClaim states that a gateway is active for a shard and has its address, or that the gateway has just given the address up.
type ActiveClaim struct {
	Shard    string
	Term     uint64
	IsActive bool
}

// The layout of a claim in Meta.claims. The low 32 bits hold the checksum of the shard's name.
const (
	activeBit = 1 << 32
	termShift = 33
)

func checksum(shard string) uint32 { return crc32.ChecksumIEEE([]byte(shard)) }

// SetClaims publishes this node's claims, or as many of the first ones as fit into its metadata. It does not call Up or Down, but waits for
// any such call that is in progress.
//
// The metadata has room for about 60 claims. If the link is blocked too, two gateways can stay active for the other shards.
func (g *Gossip) SetClaims(claims []ActiveClaim) {
	list := g.list.Load()
	if list == nil { // the caller repeats its claims
		return
	}
	var numbers []uint64
	for _, c := range claims {
		number := c.Term<<termShift | uint64(checksum(c.Shard))
		if c.IsActive {
			number |= activeBit
		}
		numbers = append(numbers, number)
	}
	g.mu.Lock()
	prev := g.meta.Claims
	for g.meta.Claims = numbers; len(g.meta.Claims) > 0 && proto.Size(g.meta) > memberlist.MetaMaxSize; {
		g.meta.Claims = g.meta.Claims[:len(g.meta.Claims)-1]
	}
	hasChanged := !slices.Equal(prev, g.meta.Claims)
	g.mu.Unlock()
	if hasChanged {
		_ = list.UpdateNode(time.Nanosecond) // the timeout ends only the wait, not the broadcast
	}
}

// ClaimOf returns what a node last published about a shard. The node may have failed since.
func (g *Gossip) ClaimOf(node, shard string) (c ActiveClaim, exists bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	wanted := checksum(shard)
	for _, number := range g.claims[node] {
		if uint32(number) == wanted {
			return ActiveClaim{Shard: shard, Term: number >> termShift, IsActive: number&activeBit != 0}, true
		}
	}
	return ActiveClaim{}, false
}
