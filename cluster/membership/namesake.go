package membership

import (
	"context"
	"net"
	"time"

	"github.com/hashicorp/memberlist"
)

// conflictFor is how long a duplicate node name is reported after it was last seen.
const conflictFor = 10 * time.Second

// nameConflict is a name that gossip has seen at two addresses.
type nameConflict struct {
	name          string
	first, second *net.UDPAddr
	seenAt        time.Time
}

// NotifyConflict handles a second address for a node that still counts as alive (memberlist.ConflictDelegate). Memberlist has ignored
// that address. The node may have moved, so this node looks for it there once its first address has fallen silent.
func (d delegate) NotifyConflict(existing, other *memberlist.Node) {
	if existing.Name != d.cfg.Node.Name {
		d.seeds.suggest(existing.Name, other.Address())
	}
	at := func(n *memberlist.Node) *net.UDPAddr { return &net.UDPAddr{IP: n.Addr, Port: int(n.Port)} }
	select {
	case d.conflicts <- nameConflict{name: existing.Name, first: at(existing), second: at(other), seenAt: time.Now()}:
	default: // a real conflict recurs
	}
}

// reportNamesakes reports the conflicts in which both addresses reply to the name, until ctx ends. A node that has only moved is not blamed.
func (g *Gossip) reportNamesakes(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case c := <-g.conflicts:
			if !g.repliesAt(c.name, c.first) || !g.repliesAt(c.name, c.second) {
				continue
			}
			g.mu.Lock()
			g.conflict = c
			g.mu.Unlock()
			g.opt.Log.Error("two nodes have the same name: change node.name of one of them",
				"node", c.name, "first", c.first.String(), "second", c.second.String())
		}
	}
}

// repliesAt reports whether a node with this name answers at an address. It tries several times, because datagrams can be lost.
func (g *Gossip) repliesAt(name string, address net.Addr) bool {
	const tries = 3
	for range tries {
		if _, err := g.list.Load().Ping(name, address); err == nil {
			return true
		}
	}
	return false
}
