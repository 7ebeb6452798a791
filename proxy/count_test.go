package proxy

import (
	"slices"
	"testing"

	"sttcp/proxy/datapath"
	"sttcp/proxy/servers"
)

// A connection without legs once crashed the gateway that had just taken over.
func TestCountWithoutLegs(t *testing.T) {
	counted := tally{acked: map[datapath.ID]uint32{}}
	counted.add(nil, &service{}, datapath.Connection{State: datapath.StateOpen}, 1)
	if len(counted.acked) != 0 {
		t.Errorf("recorded acknowledgements: %v, want none", counted.acked)
	}
}

// A FIN may be the regular end of a connection, but a reset is a sign of a restart.
func TestCountTellsFINFromReset(t *testing.T) {
	s, loads := &service{servers: []server{{id: 1}, {id: 2}}}, make([]servers.Load, 2)
	legs := []datapath.Leg{{Server: 1, Up: true, Ended: true, Closed: true}, {Server: 2, Up: true, Ended: true}}
	new(tally).add(loads, s, datapath.Connection{State: datapath.StateOpen, Legs: legs}, 3)
	if want := []servers.Load{{Without: 3, Closed: 3}, {Without: 3}}; !slices.Equal(loads, want) {
		t.Errorf("loads: %+v, want %+v", loads, want)
	}
}
