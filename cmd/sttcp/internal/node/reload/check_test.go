package reload

import (
	"net/netip"
	"testing"

	"sttcp/cmd/sttcp/internal/node/record"
	"sttcp/configs"
)

// A daemon that passes no facts may have connections, so the check must not take it for an idle daemon.
func TestPlacementsNeedFacts(t *testing.T) {
	address := netip.MustParseAddr("192.0.2.1")
	spread := record.Placement{Addresses: []netip.Addr{address}, Shards: [][]netip.Addr{{address.Next()}}}
	running := record.Record{Placements: map[string]record.Placement{"front": spread}}
	withoutSpread := &configs.Config{VirtualIPs: []configs.VirtualIP{{Name: "front", Addresses: []configs.VIPAddress{{Address: address}}}}}
	if err := checkPlacements(withoutSpread, running, ClusterFacts(nil, nil)); err != nil {
		t.Errorf("without connections: %v", err)
	}
	if checkPlacements(withoutSpread, running, Facts{}) == nil {
		t.Error("without facts, the edit has passed")
	}
}
