package runstate

import (
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/takeover/clock"
)

// TestRoleAfterEdit edits a gateway that is active for front (.1 and .2), and a standby for back (.3).
func TestRoleAfterEdit(t *testing.T) {
	addresses := func(numbers string) (all []netip.Addr) {
		for n := range strings.FieldsSeq(numbers) {
			all = append(all, netip.MustParseAddr("10.9.0."+n))
		}
		return all
	}
	prev := State{VirtualIPs: map[string][]netip.Addr{"front": addresses("1 2"), "back": addresses("3")}, Addresses: addresses("1 2 3")}
	for _, c := range []struct {
		edit, name, addresses string
		wantsActive           bool
	}{
		{"an added address", "front", "1 2 4", true},
		{"only new addresses", "front", "4", true},
		{"the same on a standby", "back", "4", false},
		{"an address of the active one", "back", "3 2", false},
		{"a new name", "other", "2 4", true},
		{"exchanged names", "back", "1 2", true},
		{"exchanged names, the other one", "front", "3", false},
	} {
		v := configs.VirtualIP{Name: c.name}
		for _, a := range addresses(c.addresses) {
			v.Addresses = append(v.Addresses, configs.VIPAddress{Address: a})
		}
		if got := prev.WasActive(&v, addresses("1 2")); got != c.wantsActive {
			t.Errorf("%s: active is %t", c.edit, got)
		}
		if prev.WasActive(&v, nil) {
			t.Errorf("%s: active, although the guard has removed the addresses", c.edit)
		}
	}
}

// A time.Time would lose its monotonic reading in the file, and a step of the wall clock would then change a decision.
func TestRecordHasNoWallClockTime(t *testing.T) {
	allowed := "Checks.Since.Time" // only the status shows it
	var visit func(path string, part reflect.Type)
	visit = func(path string, part reflect.Type) {
		switch kind := part.Kind(); {
		case part == reflect.TypeFor[clock.Time](), part == reflect.TypeFor[netip.Addr](), path == allowed:
		case part == reflect.TypeFor[time.Time]():
			t.Errorf("%s must be a clock.Time", path)
		case kind == reflect.Map, kind == reflect.Slice, kind == reflect.Pointer:
			visit(path, part.Elem())
		case kind == reflect.Struct:
			for field := range part.Fields() {
				visit(strings.TrimPrefix(path+"."+field.Name, "."), field.Type)
			}
		}
	}
	visit("", reflect.TypeFor[State]())
}
