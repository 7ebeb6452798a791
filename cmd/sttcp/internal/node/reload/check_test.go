package reload

import (
	"net/netip"
	"testing"

	"sttcp/cluster"
	"sttcp/cmd/sttcp/internal/node/runstate"
	"sttcp/configs"
)

// A daemon that passes no facts may have connections, so the check must not take it for an idle daemon.
func TestPlacementsNeedFacts(t *testing.T) {
	address := netip.MustParseAddr("192.0.2.1")
	spread := runstate.ShardPlacement{Addresses: []netip.Addr{address}, Shards: [][]netip.Addr{{address.Next()}}}
	running := runstate.State{Placements: map[string]runstate.ShardPlacement{"front": spread}}
	withoutSpread := &configs.Config{VirtualIPs: []configs.VirtualIP{{Name: "front", Addresses: []configs.VIPAddress{{Address: address}}}}}
	if err := checkPlacements(withoutSpread, running, ClusterFacts(nil, nil)); err != nil {
		t.Errorf("without connections: %v", err)
	}
	if checkPlacements(withoutSpread, running, LiveState{}) == nil {
		t.Error("without facts, the edit has passed")
	}
}

// When the nodes reload in turn, a node that has just reloaded may rightly have a new address, although gossip still calls it dead.
func TestNodesDiffer(t *testing.T) {
	for name, tt := range map[string]struct {
		node cluster.Node
		want bool
	}{
		"same configuration":  {cluster.Node{Version: "1", Alive: true, Connected: true, ConfigMatches: true}, false},
		"other configuration": {cluster.Node{Version: "1", Alive: true, Connected: true}, true},
		"dead":                {cluster.Node{Version: "1"}, false},
		"just reloaded":       {cluster.Node{Version: "1", Connected: true, ConfigMatches: true}, true},
	} {
		if got := ClusterFacts([]cluster.Node{tt.node}, nil).NodesDiffer; got != tt.want {
			t.Errorf("%s: NodesDiffer is %v, want %v", name, got, tt.want)
		}
	}
}
