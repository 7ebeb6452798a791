package datapath

import (
	"reflect"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/btf"
)

// layout describes the types in a build's pinned maps. It is pinned next to them, so that another build can convert their
// fields by name.
type layout struct {
	ConnVersion int
	Maps        map[string]mapLayout
	Events      []*shape // of struct event, struct view and struct tap
}

// Indexes in layout.Events.
const eventShape, tapShape = 0, 2

type mapLayout struct {
	Type           ebpf.MapType
	Flags, Entries uint32
	Key, Value     *shape
}

// shape describes a C type: a struct, an array, or else an unsigned integer.
type shape struct {
	Offset, Size int
	Fields       map[string]*shape `json:",omitempty"`
	Element      *shape            `json:",omitempty"`
	Enum         map[string]uint64 `json:",omitempty"`
}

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
	l := layout{ConnVersion: connVersion, Maps: map[string]mapLayout{}}
	for name := range pinned(&planeMaps{}) {
		m := spec.Maps[name]
		entries := m.MaxEntries
		if _, growsWithTable := sizesFor(1)[name]; growsWithTable || name == planeMapPages {
			entries = 0
		}
		value := m.Value
		if m.InnerMap != nil {
			value = m.InnerMap.Value
		}
		l.Maps[name] = mapLayout{m.Type, m.Flags, entries, shapeOf(spec.Types, m.Key, ""), shapeOf(spec.Types, value, "")}
	}
	for _, name := range []string{"event", "view", "tap"} {
		var s *btf.Struct
		if spec.Types.TypeByName(name, &s) == nil {
			l.Events = append(l.Events, shapeOf(spec.Types, s, ""))
		}
	}
	return l
}

func shapeOf(types *btf.Spec, t btf.Type, enum string) *shape {
	s := &shape{}
	if t == nil {
		return s
	}
	s.Size, _ = btf.Sizeof(t) // only void has no size
	var e *btf.Enum
	switch t := btf.UnderlyingType(t).(type) {
	case *btf.Struct:
		s.Fields = map[string]*shape{}
		for _, m := range t.Members {
			if m.Name != "padding" {
				s.Fields[m.Name] = shapeOf(types, m.Type, enumOf[t.Name+"."+m.Name])
				s.Fields[m.Name].Offset = int(m.Offset.Bytes())
			}
		}
	case *btf.Array:
		s.Element = shapeOf(types, t.Type, enum)
	default:
		if enum != "" && types.TypeByName(enum, &e) == nil {
			s.Enum = map[string]uint64{}
			for _, v := range e.Values {
				s.Enum[v.Name] = v.Value
			}
		}
	}
	return s
}

// converter copies a value of one shape to a zeroed value of another. It returns false if a number does not fit.
type converter func(to, from []byte) bool

// newConverter matches fields and enum constants by name. Fields that `from` lacks stay 0.
func newConverter(to, from *shape) converter {
	a, b := *to, *from
	a.Offset = 0
	b.Offset = 0
	switch {
	case reflect.DeepEqual(a, b):
		return func(dst, src []byte) bool { copy(dst[:to.Size], src); return true }
	case to.Fields != nil && from.Fields != nil:
		return structConverter(to, from)
	case to.Element != nil && from.Element != nil:
		convert := newConverter(to.Element, from.Element)
		return func(dst, src []byte) bool {
			fits := true
			for i := range min(to.Size/to.Element.Size, from.Size/from.Element.Size) {
				fits = convert(dst[i*to.Element.Size:], src[i*from.Element.Size:]) && fits
			}
			return fits
		}
	case to.isInteger() && from.isInteger():
		return integerConverter(to, from)
	}
	return func(_, _ []byte) bool { return false }
}

func (s *shape) isInteger() bool { return s.Fields == nil && s.Element == nil && s.Size <= 8 }

// extends reports whether s differs from a former shape at most by new fields, which lie in the former padding.
func (s *shape) extends(former *shape) bool {
	if s == nil || former == nil {
		return s == former
	}
	for name, field := range former.Fields {
		if !s.Fields[name].extends(field) {
			return false
		}
	}
	return s.Offset == former.Offset && s.Size == former.Size && s.Element.extends(former.Element)
}

func structConverter(to, from *shape) converter {
	var all []converter
	for name, field := range to.Fields {
		if former := from.Fields[name]; former != nil {
			convert := newConverter(field, former)
			all = append(all, func(dst, src []byte) bool { return convert(dst[field.Offset:], src[former.Offset:]) })
		}
	}
	return func(dst, src []byte) bool {
		for _, convert := range all {
			if !convert(dst, src) {
				return false
			}
		}
		return true
	}
}

func integerConverter(to, from *shape) converter {
	renumbered := map[uint64]uint64{}
	for name, former := range from.Enum {
		if now, ok := to.Enum[name]; ok {
			renumbered[former] = now
		}
	}
	return func(dst, src []byte) bool {
		n, known := readInteger(src[:from.Size]), true
		if to.Enum != nil && from.Enum != nil {
			n, known = renumbered[n]
		}
		writeInteger(dst[:to.Size], n)
		return known && n>>(8*to.Size) == 0
	}
}

// readInteger returns the value of an unsigned little-endian integer of up to 8 bytes.
func readInteger(from []byte) (value uint64) {
	for i, b := range from {
		value |= uint64(b) << (8 * i)
	}
	return value
}

// writeInteger is the reverse of readInteger. It drops the bytes that do not fit.
func writeInteger(to []byte, value uint64) {
	for i := range to {
		to[i] = byte(value)
		value >>= 8
	}
}
