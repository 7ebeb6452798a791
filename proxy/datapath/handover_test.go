package datapath

import (
	"reflect"
	"testing"
	"unsafe"
)

// The record of a handover must contain every field of struct conn.
func TestHandoverIsComplete(t *testing.T) {
	var tag uint64
	var slot uint32
	var sent, got planeEntry
	for i, b := 0, unsafe.Slice((*byte)(unsafe.Pointer(&sent.Conn)), unsafe.Sizeof(sent.Conn)); i < len(b); i++ {
		b[i] = 1
	}
	f := fields{}
	f.exact(&tag, &slot, 0, &sent)
	f.reading = true
	f.exact(&tag, &slot, 0, &got)
	var check func(name string, v reflect.Value)
	check = func(name string, v reflect.Value) {
		switch v.Kind() {
		case reflect.Struct:
			for i := range v.NumField() {
				if field := v.Type().Field(i).Name; field != "_" && field != "Padding" {
					check(name+"."+field, v.Field(i))
				}
			}
		case reflect.Array:
			check(name, v.Index(v.Len()-1))
		default:
			if v.IsZero() {
				t.Errorf("fields.exact lacks %s: add it, and see connVersion", name)
			}
		}
	}
	check("Conn", reflect.ValueOf(got.Conn))
}
