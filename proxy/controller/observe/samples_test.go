package observe

import (
	"net/netip"
	"strconv"
	"testing"

	"sttcp/proxy/streams/compare"
	"sttcp/proxy/support/clientnet"
)

func TestBusyClientDisplacesOnlyItsOwnSamples(t *testing.T) {
	var s differenceSamples
	s.add(compare.DifferenceSample{Place: "quiet"}, clientnet.Of(netip.MustParseAddr("10.8.0.1")))
	for i := range 1000 {
		s.add(compare.DifferenceSample{Place: strconv.Itoa(i)}, clientnet.Of(netip.MustParseAddr("10.8.0.2")))
	}
	if all := s.list(); len(all) != maxSamples || all[0].Place != "quiet" || all[maxSamples-1].Place != "999" {
		t.Errorf("the samples are %q", all)
	}
}
