package ctypes

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Field is an unsigned little-endian integer in a C value.
type Field struct {
	Name         string            // its path, such as "conn.leg[0].snd_nxt"
	Part         string            // the same without indexes
	Offset, Size int               // bytes
	Highest      uint64            // Translate refuses higher values
	Enum         map[string]uint64 // the constants by name, if it holds an enum
}

// field returns the only field of an integer.
func (t *Type) field() Field { return Field{Size: t.Size, Highest: 1<<(8*t.Size) - 1, Enum: t.Enum} }

// Flatten returns all integers in a struct. The fields of each struct are sorted by name.
func (t *Type) Flatten() []Field { return t.appendFields(nil, "", "", 0) }

// appendFields appends the integers of the value at a path. offset is that of the value's parent.
func (t *Type) appendFields(all []Field, name, part string, offset int) []Field {
	offset += t.Offset
	switch {
	case t.Fields != nil:
		for _, member := range slices.Sorted(maps.Keys(t.Fields)) {
			all = t.Fields[member].appendFields(all, name+"."+member, part+"."+member, offset)
		}
	case t.Element != nil:
		for i := range t.Size / t.Element.Size {
			all = t.Element.appendFields(all, fmt.Sprintf("%s[%d]", name, i), part, offset+i*t.Element.Size)
		}
	default:
		f := t.field()
		f.Name = strings.TrimPrefix(name, ".")
		f.Part = strings.TrimPrefix(part, ".")
		f.Offset = offset
		all = append(all, f)
	}
	return all
}

// IsIn reports whether the field belongs to a part of its struct, such as "conn.leg".
func (f *Field) IsIn(part string) bool { return strings.HasPrefix(f.Part+".", part+".") }

// Get reads the field from the memory of the whole value.
func (f *Field) Get(whole []byte) (value uint64) {
	for i, b := range whole[f.Offset:][:f.Size] {
		value |= uint64(b) << (8 * i)
	}
	return value
}

// Set is the reverse of Get. It drops the bytes that do not fit.
func (f *Field) Set(whole []byte, value uint64) {
	to := whole[f.Offset:][:f.Size]
	for i := range to {
		to[i] = byte(value)
		value >>= 8
	}
}

// Translate returns this build's number for another build's value of the field. names holds the other build's enum constants. It returns an
// error if this build does not know the constant, or if the number does not fit.
func (f *Field) Translate(value uint64, names map[uint64]string) (uint64, error) {
	if f.Enum != nil {
		own, isKnown := f.Enum[names[value]]
		if !isKnown {
			return 0, fmt.Errorf("%s has an unknown value %d (%q)", f.Name, value, names[value])
		}
		value = own
	}
	if value > f.Highest {
		return 0, fmt.Errorf("%s is %d, want at most %d", f.Name, value, f.Highest)
	}
	return value, nil
}
