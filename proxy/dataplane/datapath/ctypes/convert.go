package ctypes

import (
	"encoding/binary"
	"fmt"
	"reflect"
	"slices"

	"github.com/cilium/ebpf"
)

// Converter copies a value of one shape to a zeroed value of another. It returns false if a number does not fit.
type Converter func(to, from []byte) bool

// NewConverter matches fields and enum constants by name. Fields that are missing from `from` stay 0.
func NewConverter(to, from *Type) Converter {
	a, b := *to, *from
	a.Offset = 0
	b.Offset = 0
	switch {
	case reflect.DeepEqual(a, b):
		return func(dst, src []byte) bool { copy(dst[:to.Size], src); return true }
	case to.Fields != nil && from.Fields != nil:
		return structConverter(to, from)
	case to.Element != nil && from.Element != nil:
		convert := NewConverter(to.Element, from.Element)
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

func structConverter(to, from *Type) Converter {
	var all []Converter
	for name, field := range to.Fields {
		if prev := from.Fields[name]; prev != nil {
			convert := NewConverter(field, prev)
			all = append(all, func(dst, src []byte) bool { return convert(dst[field.Offset:], src[prev.Offset:]) })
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

func integerConverter(to, from *Type) Converter {
	own, prev := to.field(), from.field()
	if from.Enum == nil {
		own.Enum = nil // without names, the number stays
	}
	names := map[uint64]string{}
	for name, value := range from.Enum {
		if _, isKnown := to.Enum[name]; isKnown { // a value may have several names
			names[value] = name
		}
	}
	return func(dst, src []byte) bool {
		value, err := own.Translate(prev.Get(src), names)
		own.Set(dst, value)
		return err == nil
	}
}

// Map describes an eBPF map.
type Map struct {
	Type           ebpf.MapType
	Flags, Entries uint32
	Key, Value     *Type
}

// ConvertMap copies a map's content.
func ConvertMap(to, from *ebpf.Map, now, was Map) error {
	var writeErr error
	err := ReadConverted(from, now, was, func(key, value []byte) bool {
		if now.Type == ebpf.Array && binary.NativeEndian.Uint32(key) >= to.MaxEntries() {
			return false // the table has shrunk
		}
		writeErr = to.Put(key, value)
		return writeErr == nil
	})
	if writeErr != nil {
		return fmt.Errorf("write %v: %w", to, writeErr)
	}
	return err
}

// ReadConverted yields a map's content in the layout `now`. It skips counters, events and sockets, which the data plane or the daemon
// recreates.
func ReadConverted(from *ebpf.Map, now, was Map, yield func(key, value []byte) bool) error {
	if !slices.Contains([]ebpf.MapType{ebpf.Array, ebpf.Hash, ebpf.LRUHash, ebpf.LPMTrie}, was.Type) {
		return nil
	}
	convertKey, convertValue := NewConverter(now.Key, was.Key), NewConverter(now.Value, was.Value)
	var prevKey, prevValue []byte
	all := from.Iterate()
	for all.Next(&prevKey, &prevValue) {
		key, value := make([]byte, now.Key.Size), make([]byte, now.Value.Size)
		if !convertKey(key, prevKey) || !convertValue(value, prevValue) {
			return fmt.Errorf("a value of %v does not fit this version", from)
		}
		if !yield(key, value) {
			break
		}
	}
	return all.Err()
}
