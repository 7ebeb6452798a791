package datapath

import (
	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/btf"

	"sttcp/proxy/plane/datapath/shape"
)

// layout describes the types in a build's pinned maps. It is pinned next to them, so that another build can convert their
// fields by name.
type layout struct {
	ConnVersion int
	Maps        map[string]shape.Map
	Events      []*shape.Shape // of struct event, struct view and struct tap
}

// Indexes in layout.Events.
const eventShape, tapShape = 0, 2

// enumOf names the enums of fields, which C declares as plain integers.
var enumOf = map[string]string{
	"conn.phase": "phase", "conn.takeover": "takeover_state", "proof.state": "proof_state", "gate.status": "gate_status",
	"leg.state": "leg_state", "leg.close": "leg_close", "leg.lag": "leg_lag", "entry.closed": "end_reason",
	"entry.reported": "lost_reason", "globals.server": "server_state", "event.kind": "event_kind", "entry.wait_cause": "wait_cause",
	"entry.source": "source_mode", "service.source": "source_mode", "service.balance": "balance",
	"view.from": "sender", "view.state": "proof_state", "conn.recorded_phase": "phase", "join.state": "join_state", "tap.kind": "tap_kind",
	"taps.announced_end": "announced_end",
	"server.tier":        "tier", "entry.termination": "termination", "service.termination": "termination", "offer.refusal": "drop_reason",
}

func layoutOf(spec *ebpf.CollectionSpec) layout {
	types := shape.Types{Spec: spec.Types, EnumOf: enumOf}
	l := layout{ConnVersion: connVersion, Maps: map[string]shape.Map{}}
	for _, name := range pinnedNames {
		m := spec.Maps[name]
		entries := m.MaxEntries
		if _, growsWithTable := sizesFor(1)[name]; growsWithTable || name == planeMapPages {
			entries = 0
		}
		value := m.Value
		if m.InnerMap != nil {
			value = m.InnerMap.Value
		}
		l.Maps[name] = shape.Map{Type: m.Type, Flags: m.Flags, Entries: entries, Key: types.Shape(m.Key), Value: types.Shape(value)}
	}
	for _, name := range []string{"event", "view", "tap"} {
		var s *btf.Struct
		if spec.Types.TypeByName(name, &s) == nil {
			l.Events = append(l.Events, types.Shape(s))
		}
	}
	return l
}
