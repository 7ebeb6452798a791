package bpffs

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cilium/ebpf"
)

// descriptionMap has one value, which tells the next daemon what the other maps contain.
const descriptionMap = "description"

// nextPin returns the path at which a new map waits until all are pinned.
func (pins Dir) nextPin(name string) string { return filepath.Join(string(pins), "next_"+name) }

// Prepare pins all maps that are not reused under temporary names. It pins the description last, as a commit marker for Finish.
func (pins Dir) Prepare(all, reused map[string]*ebpf.Map, description any) error {
	for name, m := range all {
		if reused[name] != nil {
			continue
		}
		if err := m.Pin(pins.nextPin(name)); err != nil {
			return fmt.Errorf("pin map %s: %w", name, err)
		}
	}
	b, err := json.Marshal(description)
	if err != nil {
		return fmt.Errorf("describe maps: %w", err)
	}
	m, err := ebpf.NewMap(&ebpf.MapSpec{
		Type:       ebpf.Array,
		KeySize:    4,
		ValueSize:  uint32(len(b)),
		MaxEntries: 1,
		Contents:   []ebpf.MapKV{{Key: uint32(0), Value: b}},
	})
	if err != nil {
		return fmt.Errorf("describe maps: %w", err)
	}
	defer m.Close()
	return m.Pin(pins.nextPin(descriptionMap))
}

// Finish renames the pins that Prepare created, even if Prepare ran in a daemon that was later killed. If the description is missing, the
// set is incomplete, and Finish removes it instead.
func (pins Dir) Finish(names []string) error {
	isComplete := pins.IsPrepared()
	finish := func(name string) (err error) {
		if !isComplete {
			err = os.Remove(pins.nextPin(name))
		} else {
			err = os.Rename(pins.nextPin(name), pins.Pin(name))
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("pin map %s: %w", name, err)
		}
		return nil
	}
	for _, name := range names {
		if err := finish(name); err != nil {
			return err
		}
	}
	return finish(descriptionMap)
}

// IsPrepared reports whether Prepare has succeeded, and Finish has not.
func (pins Dir) IsPrepared() bool {
	_, err := os.Stat(pins.nextPin(descriptionMap))
	return err == nil
}

// Description returns the JSON of the description that Finish last committed.
func (pins Dir) Description() ([]byte, error) {
	m, err := ebpf.LoadPinnedMap(pins.Pin(descriptionMap), nil)
	if err != nil {
		return nil, err
	}
	defer m.Close()
	return m.LookupBytes(uint32(0))
}
