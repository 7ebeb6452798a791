package proxy

import (
	"testing"

	"sttcp/proxy/datapath"
)

// A connection without legs once crashed the gateway that had just taken over.
func TestCountWithoutLegs(t *testing.T) {
	counted := tally{acked: map[datapath.ID]uint32{}}
	counted.add(nil, &service{}, datapath.Connection{State: datapath.StateOpen})
	if len(counted.acked) != 0 {
		t.Errorf("recorded acknowledgements: %v, want none", counted.acked)
	}
}
