package datapath

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"sttcp/configs"
	"sttcp/proxy/streams/compare"
	"sttcp/proxy/termination/loads"
	"sttcp/proxy/types/conn"
)

// Packages that this one imports cannot use the constants that bpf2go generates. Their own must have the same values.
func TestConstantsMatchPlane(t *testing.T) {
	for name, values := range map[string][2]int{
		"conn.Client":               {conn.Client, int(planeSenderCLIENT)},
		"compare.GateWindow":        {compare.GateWindow, int(planeConstantC_GATE_WINDOW)},
		"compare.MaskContext":       {compare.MaskContext, int(planeConstantC_MASK_CONTEXT)},
		"conn.FINFollows":           {int(conn.FINFollows.Milliseconds()), int(planeConstantC_FIN_FOLLOWS)},
		"conn.RecoveryTimeout":      {int(conn.RecoveryTimeout.Milliseconds()), int(planeConstantC_PRIMARY_OUTAGE)},
		"conn.BlockSize":            {conn.BlockSize, int(planeConstantC_BLOCK)},
		"configs.PortsPerAddress":   {configs.PortsPerAddress, int(planeConstantC_RANGE_PORTS)},
		"the size of a pool":        {configs.MaxSourceAddresses + 1, int(planeConstantC_POOL_ADDRESSES)},
		"configs.MaxServices":       {configs.MaxServices, int(planeConstantC_SERVICES)},
		"configs.MaxShards":         {configs.MaxShards, int(planeConstantC_SHARDS)},
		"the parts of a shard":      {int(conn.ServiceShardIn(0, 1)), int(planeConstantC_SERVICES)},
		"loads.Servers":             {loads.Servers, int(planeConstantC_SERVERS)},
		"configs.MaxServers":        {configs.MaxServers, int(planeConstantC_SERVERS) / 2},
		"configs.MaxServiceServers": {configs.MaxServiceServers, int(planeConstantC_SERVICE_SERVERS)},
	} {
		if values[0] != values[1] {
			t.Errorf("%s is %d, but the data plane has %d", name, values[0], values[1])
		}
	}
}

// Each field of a pinned struct whose comment names an enum must be in enumOf. Otherwise an upgrade would copy its
// number, which can mean something else in the next build.
func TestEnumFieldsAreKnown(t *testing.T) {
	spec, err := loadPlane()
	if err != nil {
		t.Fatal(err)
	}
	for field, enum := range enumOf {
		if _, err := spec.Types.AnyTypesByName(enum); err != nil {
			t.Errorf("%s: add enum %s to struct enums in plane.c: %v", field, enum, err)
		}
	}
	structs := regexp.MustCompile(`(?ms)^struct (\w+) \{$(.*?)^\}`)
	enumFields := regexp.MustCompile(`(\w+)(?:\[\w+\])?;\s*/\* (?:\w+\.h: )?enum (\w+)`)
	for _, file := range []string{"core/conn.h", "core/compare_event.h", "tc/table.h"} {
		source, err := os.ReadFile(filepath.Join("../bpf", file))
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range structs.FindAllStringSubmatch(string(source), -1) {
			for _, field := range enumFields.FindAllStringSubmatch(s[2], -1) {
				name, enum := s[1]+"."+field[1], field[2]
				hasTwoEnums := name == "event.why" // an upgrade does not convert events
				if enumOf[name] != enum && !hasTwoEnums {
					t.Errorf("%s: enumOf lacks %q: %q", file, name, enum)
				}
			}
		}
	}
}
