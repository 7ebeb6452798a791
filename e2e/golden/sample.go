package golden

import (
	"net/netip"
	"reflect"
	"slices"
	"time"
)

// Filled returns a sample in which each exported field is set, so that a golden file has all keys. Lists and maps have one
// element. examples are the values for types that accept only certain values.
func Filled[T any](examples ...any) (sample T) {
	f := filler{examples: map[reflect.Type]any{}, isOpen: map[reflect.Type]bool{}}
	common := []any{time.Unix(1e9, 0).UTC(), netip.MustParseAddr("192.0.2.1"), netip.MustParseAddrPort("192.0.2.1:80")}
	for _, example := range slices.Concat(common, examples) {
		f.examples[reflect.TypeOf(example)] = example
	}
	f.fill(reflect.ValueOf(&sample).Elem())
	return sample
}

type filler struct {
	examples map[reflect.Type]any
	isOpen   map[reflect.Type]bool // the types that are being filled; a type that contains itself stays empty there
}

func (f filler) fill(v reflect.Value) {
	t := v.Type()
	if example, exists := f.examples[t]; exists {
		v.Set(reflect.ValueOf(example))
		return
	}
	if f.isOpen[t] {
		return
	}
	f.isOpen[t] = true
	defer delete(f.isOpen, t)
	switch t.Kind() {
	case reflect.Bool:
		v.SetBool(true)
	case reflect.String:
		v.SetString("text")
	case reflect.Pointer:
		v.Set(f.newValue(t.Elem()).Addr())
	case reflect.Slice:
		v.Set(reflect.Append(v, f.newValue(t.Elem())))
	case reflect.Array:
		f.fill(v.Index(0))
	case reflect.Map:
		v.Set(reflect.MakeMap(t))
		v.SetMapIndex(f.newValue(t.Key()), f.newValue(t.Elem()))
	case reflect.Struct:
		for i := range t.NumField() {
			if t.Field(i).IsExported() || t.Field(i).Anonymous {
				f.fill(v.Field(i))
			}
		}
	default:
		if number := reflect.ValueOf(1); number.CanConvert(t) {
			v.Set(number.Convert(t))
		}
	}
}

func (f filler) newValue(t reflect.Type) reflect.Value {
	v := reflect.New(t).Elem()
	f.fill(v)
	return v
}

// Set returns the values of an enum as a sample for JSON, to which later versions can add values.
func Set[T ~string](values ...T) map[T]bool {
	set := map[T]bool{}
	for _, value := range values {
		set[value] = true
	}
	return set
}
