package datapath

import (
	"encoding/json"
	"math"
	"slices"
	"testing"

	"sttcp/e2e/golden"
	"sttcp/proxy/queue"
)

// The layout may change, as long as an upgrade can convert the maps of the version that has written the golden file.
func TestGoldenLayout(t *testing.T) {
	now := ownLayout()
	written, err := json.Marshal(description{Layout: now})
	if err != nil {
		t.Fatal(err)
	}
	was, err := decodeDescription(golden.File(t, "layout.json", written))
	if err != nil {
		t.Fatal(err)
	}
	for name, own := range now.Maps {
		if former, exists := was.Layout.Maps[name]; exists {
			checkConvertible(t, "key of "+name, own.Key, former.Key)
			checkConvertible(t, name, own.Value, former.Value)
		}
	}
	for name := range was.Layout.Maps[planeMapGlobal].Value.Fields {
		if now.Maps[planeMapGlobal].Value.Fields[name] == nil {
			t.Errorf("an upgrade would lose globals.%s", name)
		}
	}
	if !was.Layout.isReusable(planeMapTickets, now) {
		t.Error("after an upgrade, the former workers could not connect to the servers")
	}
	golden.JSON(t, "description.json", golden.Filled[description]())
}

// checkConvertible checks that each value of a former shape fits this version's shape.
func checkConvertible(t *testing.T, path string, own, former *shape) {
	switch {
	case own == nil: // an upgrade drops the field
	case own.Fields != nil && former.Fields != nil:
		for name, field := range former.Fields {
			checkConvertible(t, path+"."+name, own.Fields[name], field)
		}
	case own.Element != nil && former.Element != nil:
		checkConvertible(t, path+"[]", own.Element, former.Element)
	default:
		values := former.Enum
		if values == nil {
			values = map[string]uint64{"the highest value": math.MaxUint64}
		}
		for name, value := range values {
			from := make([]byte, former.Size)
			writeInteger(from, value)
			if !newConverter(own, former)(make([]byte, own.Size), from) {
				t.Errorf("an upgrade would be refused if %s has %s", path, name)
			}
		}
	}
}

func TestGoldenStash(t *testing.T) {
	written := make([]byte, 32)
	writeBatches(written, [][]byte{[]byte("first"), []byte("second")})
	var read []string
	err := readBatches(golden.Bytes(t, "stash", written), func(batch []byte) error {
		read = append(read, string(batch))
		return nil
	})
	if err != nil || !slices.Equal(read, []string{"first", "second"}) {
		t.Errorf("read %q, %v", read, err)
	}
	golden.JSON(t, "waiters.json", golden.Filled[map[uint16][]queue.Waiter]())
}
