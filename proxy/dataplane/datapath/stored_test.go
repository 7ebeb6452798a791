package datapath

import (
	"slices"
	"testing"

	"sttcp/e2e/harness/fixtures"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/dataplane/datapath/ctypes"
)

// droppedFields are the fields of earlier versions that an upgrade leaves behind on purpose.
var droppedFields = []string{
	"service_traffic.value.waits[].alone", // 0.4 counted the segments that only one server received, for a warning that was removed
}

// TestStoredLayout checks that an upgrade finds a place for each map, field and enum constant in the pinned maps of earlier versions.
func TestStoredLayout(t *testing.T) {
	write := func(t *testing.T, dir string) {
		d := fixtures.Filled[layoutDescription]()
		d.Layout = ownLayout()
		fixtures.Write(t, dir, "description", fixtures.Encode(t, d))
	}
	fixtures.Each(t, write, func(t *testing.T, dir string) {
		stored := fixtures.Read(t, dir, "description")
		description, err := decodeDescription(stored)
		labtest.Must(t, err)
		fixtures.Compare(t, stored, description)
		was, now := description.Layout, ownLayout()
		if was.ConnVersion != now.ConnVersion {
			t.Errorf("the connections have version %d, so an upgrade recovers them as after a crash", was.ConnVersion)
		}
		for name, prev := range was.Maps {
			own := now.Maps[name]
			if own.Type != prev.Type || own.Entries < prev.Entries {
				t.Errorf("map %s was a %v with %d entries, but is a %v with %d", name, prev.Type, prev.Entries, own.Type, own.Entries)
				continue
			}
			checkFits(t, name+".key", prev.Key, own.Key)
			checkFits(t, name+".value", prev.Value, own.Value)
		}
		checkFits(t, "event", was.Events[eventShape], now.Events[eventShape])
		checkFits(t, "tap", was.Events[tapShape], now.Events[tapShape])
	})
}

// checkFits fails the test for each part of the type prev that ctypes.NewConverter would skip or refuse.
func checkFits(t *testing.T, path string, prev, own *ctypes.Type) {
	t.Helper()
	switch {
	case slices.Contains(droppedFields, path):
	case own == nil:
		t.Errorf("%s is lost; if it was renamed, add it to externalNames", path)
	case (prev.Fields == nil) != (own.Fields == nil) || (prev.Element == nil) != (own.Element == nil):
		t.Errorf("%s has another kind of type", path)
	case prev.Fields != nil:
		for name, field := range prev.Fields {
			checkFits(t, path+"."+name, field, own.Fields[name])
		}
	case prev.Element != nil:
		if own.Size/own.Element.Size < prev.Size/prev.Element.Size {
			t.Errorf("%s has fewer elements", path)
		}
		checkFits(t, path+"[]", prev.Element, own.Element)
	case own.Size < prev.Size:
		t.Errorf("%s has fewer bits", path)
	default:
		for name := range prev.Enum {
			if _, exists := own.Enum[name]; !exists {
				t.Errorf("the constant %s of %s is lost; if it was renamed, add it to externalNames", name, path)
			}
		}
	}
}
