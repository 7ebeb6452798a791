package configs

import "reflect"

// EachKey calls do for every key of the file, with the field whose tags define it. The keys have no list indices:
// virtual_ips[].name.
func EachKey(do func(key string, f reflect.StructField)) { eachField(configType, "", do) }

// eachField calls do for every field of a struct type and of the structs in it.
func eachField(t reflect.Type, path string, do func(key string, f reflect.StructField)) {
	for f := range t.Fields() {
		if f.Tag.Get("json") == "-" {
			continue
		}
		elem, key := f.Type, join(path, f.Tag.Get("json"))
		do(key, f)
		if elem.Kind() == reflect.Slice {
			elem, key = elem.Elem(), key+"[]"
		}
		if elem.Kind() == reflect.Pointer {
			elem = elem.Elem()
		}
		if elem.Kind() == reflect.Struct && elem != timingType && f.Tag.Get("is") == "" && f.Tag.Get("like") == "" {
			eachField(elem, key, do)
		}
	}
}
