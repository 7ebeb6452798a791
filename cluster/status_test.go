package cluster

import (
	"reflect"
	"testing"

	"sttcp/cluster/membership"
)

// TestUnheardVotersAreListed checks that a new daemon reports the voters that have died before its start.
func TestUnheardVotersAreListed(t *testing.T) {
	h := newLinkHandler(t)
	h.gossip = &membership.Gossip{}
	defer func() { h.gossip = nil }()
	want := []Node{{Name: "g1", Connected: true}, {Name: "g2", Connected: true}, {Name: "w1"}}
	if got := h.Nodes(); !reflect.DeepEqual(got, want) {
		t.Errorf("%+v, want %+v", got, want)
	}
}
