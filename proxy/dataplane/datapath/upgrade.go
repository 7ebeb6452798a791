package datapath

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"runtime"
	"slices"
	"sync/atomic"
	"unsafe"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/ringbuf"
	"golang.org/x/sys/unix"

	"sttcp/proxy/dataplane/datapath/bpffs"
	"sttcp/proxy/dataplane/datapath/bpfmap"
	"sttcp/proxy/dataplane/datapath/ctypes"
	"sttcp/proxy/types/conn"
)

// upgrade moves the state from maps with a different layout or size to the new ones and replaces the program. First it locks all old
// entries permanently. The old program then drops their packets and opens no connection, so the copy is exact.
func (l *loader) upgrade(prev, reused map[string]*ebpf.Map, was, now layout) error {
	from, err := bpfmap.Memory(prev[planeMapEntries])
	if err != nil {
		return err
	}
	defer unix.Munmap(from) //nolint:errcheck // cannot fail
	entryShape := was.Maps[planeMapEntries].Value
	var locks []*uint32
	for entry := range slices.Chunk(from, entryShape.Size) {
		locks = append(locks, (*uint32)(unsafe.Pointer(&entry[entryShape.Fields["lock"].Offset])))
	}
	for _, lock := range locks {
		for !atomic.CompareAndSwapUint32(lock, 0, daemonLock) && atomic.LoadUint32(lock) != daemonLock {
			runtime.Gosched()
		}
	}
	err = l.convertEntries(from, was, now)
	for name, m := range pinned(&l.objs.planeMaps) {
		switch {
		case err != nil || reused[name] != nil || name == planeMapEntries || isCache(name):
		case name == planeMapFlows:
			err = fillFlows(m, l.objs.Entries, l.flowKey)
		case prev[name] != nil:
			err = ctypes.ConvertMap(m, prev[name], now.Maps[name], was.Maps[name])
		}
	}
	if err == nil && reused[planeMapBanks] == nil {
		err = l.ports.refill(l.objs.Entries)
	}
	if err == nil && reused[planeMapLoads] == nil {
		err = recountAll(&l.objs)
	}
	if err == nil {
		err = l.preparePins(reused, now)
	}
	if err != nil {
		for _, lock := range locks {
			atomic.StoreUint32(lock, 0)
		}
		return fmt.Errorf("take over the connections of another version, whose program keeps running: %w", err)
	}
	err = errors.Join(l.pins.Finish(pinnedNames), l.hooks.AttachCut(), l.hooks.ReplaceAll())
	if reused[planeMapEvents] == nil {
		l.inherited = remainingTaps(prev[planeMapEvents], was, now)
	}
	return err
}

// remainingTaps returns the unread taps (copies of stream data) from the old ring buffer, converted to this build's layout.
// Only taps are rescued, because no later event makes up for them. If they cannot be read, the sessions detect the gaps.
func remainingTaps(prev *ebpf.Map, was, now layout) (samples [][]byte) {
	if prev == nil || len(was.Events) <= tapShape {
		return nil
	}
	events, err := bpfmap.OpenRing(prev)
	if err != nil {
		return nil
	}
	defer events.Close()
	convertEvent := ctypes.NewConverter(now.Events[eventShape], was.Events[eventShape])
	convertTap := ctypes.NewConverter(now.Events[tapShape], was.Events[tapShape])
	prevTap, ownTap := was.Events[eventShape].Size, now.Events[eventShape].Size // offsets
	prevPayload, ownPayload := prevTap+was.Events[tapShape].Size, ownTap+now.Events[tapShape].Size
	var record ringbuf.Record
	for events.HasEvents() && events.Reader.ReadInto(&record) == nil {
		from := record.RawSample
		if len(from) < prevPayload {
			continue
		}
		to := append(make([]byte, ownPayload), from[prevPayload:]...)
		event, _ := bpfmap.Cut[conn.RawEvent](to)
		isTap := convertEvent(to, from) && event.Kind == conn.EventTap
		if isTap && convertTap(to[ownTap:], from[prevTap:]) {
			samples = append(samples, to)
		}
	}
	return samples
}

func (l *loader) convertEntries(from []byte, was, now layout) error {
	to, err := bpfmap.Memory(l.objs.Entries)
	if err != nil {
		return err
	}
	defer unix.Munmap(to) //nolint:errcheck // cannot fail
	prev, own := was.Maps[planeMapEntries].Value, now.Maps[planeMapEntries].Value
	convert := ctypes.NewConverter(own, prev)
	for slot := range min(len(to)/own.Size, len(from)/prev.Size) {
		entry := to[slot*own.Size:]
		if !convert(entry, from[slot*prev.Size:]) {
			return fmt.Errorf("the connection in slot %d does not fit this version", slot)
		}
		binary.NativeEndian.PutUint32(entry[own.Fields["lock"].Offset:], 0)
		if was.ConnVersion != connVersion {
			binary.NativeEndian.PutUint32(entry[own.Fields[takeoverEpochField].Offset:], otherEpoch)
		}
	}
	return nil
}

func recountAll(objs *planeObjects) error {
	for i := range int(wordsFor(objs.Entries.MaxEntries())) {
		if err := recount(objs.Recount, i, math.MaxUint64); err != nil {
			return err
		}
	}
	return nil
}

// Check returns an error if Open could not take over the maps that are pinned in a directory. It converts their content as an upgrade would
// and discards the result. It changes nothing, so the data plane and its daemon can keep running.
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
	prev, err := pins.OpenMaps(pinnedNames)
	if err != nil {
		return err
	}
	defer bpffs.CloseMaps(prev)
	for name, m := range prev {
		switch {
		case was.Layout.isReusable(name, now), isCache(name):
		case name == planeMapFlows: // an upgrade rebuilds this map
		case name == planeMapEntries:
			err = checkEntries(m, now.Maps[name].Value, was.Layout.Maps[name].Value)
		default:
			err = ctypes.ReadConverted(m, now.Maps[name], was.Layout.Maps[name], func(_, _ []byte) bool { return true })
		}
		if err != nil {
			return fmt.Errorf("read %s: %w", pins.Pin(name), err)
		}
	}
	return nil
}

// checkEntries returns an error if an entry of the connection table does not fit this version's shape.
func checkEntries(entries *ebpf.Map, own, prev *ctypes.Type) error {
	convert := ctypes.NewConverter(own, prev)
	discarded := make([]byte, own.Size)
	return bpfmap.WithValues(entries, func(table []byte) error {
		var previous []byte
		for entry := range slices.Chunk(table, prev.Size) {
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
