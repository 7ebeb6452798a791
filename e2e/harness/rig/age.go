package rig

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/btf"
	"golang.org/x/sys/unix"

	"sttcp/proxy/dataplane/datapath/bpfmap"
	"sttcp/proxy/dataplane/datapath/ctypes"
)

// Day is the unit of a connection's age.
const Day = 24 * time.Hour

// timedMap describes a pinned array whose values contain times, in milliseconds.
type timedMap struct {
	name      string
	valueType string         // the name of the C struct
	times     *regexp.Regexp // matches the paths of the fields that are times
}

var timedMaps = []timedMap{
	{"map_entries", "entry", regexp.MustCompile(`(_at|since|hop\.until)$`)},
	{"map_global", "globals", regexp.MustCompile(`^(doubted|left|moved)_at$`)},
}

// Age makes the connections of all gateways older, by moving each time in their pinned maps back. It finds the times by their
// names in the running data plane's BTF, so it works with any build.
//
// The time passes in one jump. A daemon notices the jump when a packet or a timer makes it read a connection again. A request
// that is in flight during the jump seems to have waited all that time, so the gateway may drop a server for it.
func (s *Scene) Age(ctx context.Context, by time.Duration) error {
	for _, m := range timedMaps {
		var tables []*timedTable
		for _, g := range s.Gateways {
			table, err := m.open(ctx, g)
			if err != nil {
				return fmt.Errorf("age %s of %s: %w", m.name, g.Host.Name, err)
			}
			defer table.close()
			tables = append(tables, table)
		}
		for i, exists := 0, true; exists; i++ {
			exists = ageValue(tables, i, by)
		}
	}
	return nil
}

// ageValue ages value i of each table that has one, and reports whether any has. It keeps the values locked until all have aged, because
// a record that one gateway sends to another in between would age twice.
func ageValue(tables []*timedTable, i int, by time.Duration) (exists bool) {
	for _, t := range tables {
		if (i+1)*t.value.Size > len(t.memory) {
			continue
		}
		exists = true
		value := t.memory[i*t.value.Size:]
		defer t.lock(value)()
		for _, field := range t.times {
			if at := field.Get(value); at != 0 { // 0 means that the time is not set
				field.Set(value, at-uint64(by.Milliseconds())) // a time before the boot becomes negative
			}
		}
	}
	return exists
}

// timedTable is the memory of a timedMap.
type timedTable struct {
	memory []byte
	value  *ctypes.Type
	times  []ctypes.Field
}

func (m timedMap) open(ctx context.Context, g *Gateway) (*timedTable, error) {
	pinned, err := g.openMap(ctx, m.name)
	if err != nil {
		return nil, err
	}
	defer pinned.Close()
	value, err := shapeIn(pinned, m.valueType)
	if err != nil {
		return nil, err
	}
	times := slices.DeleteFunc(value.Flatten(), func(f ctypes.Field) bool { return !m.times.MatchString(f.Part) })
	if len(times) == 0 {
		return nil, errors.New("no field has the name of a time")
	}
	memory, err := bpfmap.Memory(pinned)
	return &timedTable{memory, value, times}, err
}

// shapeIn returns the shape of a struct in a map's BTF.
func shapeIn(m *ebpf.Map, name string) (*ctypes.Type, error) {
	handle, err := m.Handle()
	if err != nil {
		return nil, err
	}
	defer handle.Close()
	spec, err := handle.Spec(nil)
	if err != nil {
		return nil, err
	}
	var found *btf.Struct
	if err := spec.TypeByName(name, &found); err != nil {
		return nil, err
	}
	return ctypes.Types{Spec: spec}.Shape(found), nil
}

func (t *timedTable) close() { _ = unix.Munmap(t.memory) } // cannot fail

// lock locks a connection's entry in the same way as the daemon does. The globals have no lock.
func (t *timedTable) lock(value []byte) (unlock func()) {
	const daemonLock = 2
	field := t.value.Fields["lock"]
	if field == nil {
		return func() {}
	}
	word, _ := bpfmap.Cut[atomic.Uint32](value[field.Offset:])
	for !word.CompareAndSwap(0, daemonLock) {
		runtime.Gosched()
	}
	return func() { word.Store(0) }
}
