package servers

import (
	"maps"
	"net/netip"
	"slices"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/golden"
	"sttcp/proxy/catalog"
)

func TestGoldenDecisions(t *testing.T) {
	at := catalog.Location{
		Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.1")}, HostName: "db.example", Ports: []configs.PortRange{{First: 80, Last: 81}},
	}
	sample := golden.Filled[Memory](at, Drain, CheckRefused)
	before := golden.Filled[Decisions](at, Maint, Hanging, (*Decisions)(nil))
	before.Primary = 0
	sample.Groups[0].Primary = 0
	sample.Groups[0].BeforeEdit = &before
	sample.Former[0] = before
	golden.JSON(t, "decisions.json", sample)
	written, err := sample.Encode()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Decode(golden.Bytes(t, "decisions.json", written)); err != nil {
		t.Error(err)
	}
	golden.JSON(t, "failures.json", golden.Set(slices.Collect(maps.Keys(failureText))...))
	golden.JSON(t, "actions.json", golden.Set(Actions...))
}
