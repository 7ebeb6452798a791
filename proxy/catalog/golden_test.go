package catalog

import (
	"net/netip"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/golden"
)

func TestGoldenNumbers(t *testing.T) {
	at := Location{
		Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.1")}, HostName: "db.example", Ports: []configs.PortRange{{First: 80, Last: 81}},
	}
	golden.JSON(t, "numbers.json", golden.Filled[numbers](at))
}
