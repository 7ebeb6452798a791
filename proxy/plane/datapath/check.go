package datapath

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/cilium/ebpf"

	"sttcp/proxy/plane/datapath/bpffs"
	"sttcp/proxy/plane/datapath/bpfmap"
	"sttcp/proxy/plane/datapath/shape"
)

// Check returns an error if Open could not take over the maps that are pinned in a directory. It converts their content as an
// upgrade would, and discards the result. It changes nothing, so the data plane and its daemon may run meanwhile.
func Check(dir string) error {
	pins := bpffs.Dir(dir)
	if pins.IsPrepared() {
		return errors.New("a daemon has not finished replacing the pinned maps")
	}
	was, err := readDescription(pins)
	if was == nil {
		return err
	}
	spec, err := loadPlane()
	if err != nil {
		return fmt.Errorf("read programs: %w", err)
	}
	now := layoutOf(spec)
	former, err := pins.OpenMaps(pinnedNames)
	if err != nil {
		return err
	}
	defer bpffs.CloseMaps(former)
	for name, m := range former {
		switch {
		case was.Layout.isReusable(name, now), isCache(name):
		case name == planeMapFlows: // an upgrade fills the map anew
		case name == planeMapEntries:
			err = checkEntries(m, now.Maps[name].Value, was.Layout.Maps[name].Value)
		default:
			err = shape.ReadConverted(m, now.Maps[name], was.Layout.Maps[name], func(_, _ []byte) bool { return true })
		}
		if err != nil {
			return fmt.Errorf("read %s: %w", pins.Pin(name), err)
		}
	}
	return nil
}

// checkEntries returns an error if an entry of the connection table does not fit this version's shape.
func checkEntries(entries *ebpf.Map, own, former *shape.Shape) error {
	convert := shape.NewConverter(own, former)
	discarded := make([]byte, own.Size)
	return bpfmap.WithValues(entries, func(table []byte) error {
		var previous []byte
		for entry := range slices.Chunk(table, former.Size) {
			if bytes.Equal(entry, previous) { // most slots of a large table were never used
				continue
			}
			if !convert(discarded, entry) {
				return errors.New("a connection does not fit this version")
			}
			previous = entry
		}
		return nil
	})
}
