package datapath

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// The stash is a pinned eBPF array in which a daemon leaves batches of data for the next daemon. The batches contain
// passwords and must not reach a disk, and the kernel never swaps a map out. Each batch is prefixed by its length; the length
// 0 marks the end.
const (
	stashMap    = "stash"
	stashPage   = 4096 // bytes in a value of the array
	stashLength = 4    // bytes of a batch's length
)

// Stash saves batches for the next daemon, which reads them with Unstash. No batch may be empty. Remove deletes the stash.
func (d *Datapath) Stash(batches [][]byte) error {
	if len(batches) == 0 {
		return nil
	}
	if err := d.pins.stash(stashMap, batches); err != nil {
		return fmt.Errorf("leave sessions in %s: %w", d.pins.pin(stashMap), err)
	}
	return nil
}

func (pins pinStore) stash(name string, batches [][]byte) error {
	size := 0
	for _, batch := range batches {
		size += stashLength + len(batch)
	}
	m, err := ebpf.NewMap(&ebpf.MapSpec{
		Type: ebpf.Array, KeySize: 4, ValueSize: stashPage, MaxEntries: uint32(size/stashPage + 1), Flags: unix.BPF_F_MMAPABLE,
	})
	if err != nil {
		return err
	}
	defer m.Close()
	content, err := memory(m)
	if err != nil {
		return err
	}
	defer unix.Munmap(content) //nolint:errcheck // cannot fail
	writeBatches(content, batches)
	return m.Pin(pins.pin(name))
}

// Unstash passes the batches that the former daemon has left to apply, and erases them. A batch is valid until apply
// returns. The error joins those of apply.
func (d *Datapath) Unstash(apply func(batch []byte) error) error {
	if err := d.pins.unstash(stashMap, apply); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read sessions from %s: %w", d.pins.pin(stashMap), err)
	}
	return nil
}

func (pins pinStore) unstash(name string, apply func(batch []byte) error) error {
	m, err := ebpf.LoadPinnedMap(pins.pin(name), nil)
	if err != nil {
		return err
	}
	defer m.Close()
	if err := os.Remove(pins.pin(name)); err != nil {
		return err
	}
	content, err := memory(m)
	if err != nil {
		return err
	}
	defer unix.Munmap(content) //nolint:errcheck // cannot fail
	defer clear(content)
	return readBatches(content, apply)
}

// writeBatches fills the zeroed content of a stash.
func writeBatches(content []byte, batches [][]byte) {
	written := content[:0]
	for _, batch := range batches {
		written = append(binary.NativeEndian.AppendUint32(written, uint32(len(batch))), batch...)
	}
}

func readBatches(content []byte, apply func(batch []byte) error) (err error) {
	for rest := content; len(rest) > stashLength; {
		length := int(binary.NativeEndian.Uint32(rest))
		rest = rest[stashLength:]
		if length == 0 || length > len(rest) {
			break
		}
		err = errors.Join(err, apply(rest[:length]))
		rest = rest[length:]
	}
	return err
}

// stashQueues leaves what waits in each service's queue to the next daemon.
func stashQueues[T any](pins pinStore, name string, byService map[uint16][]T) error {
	if len(byService) == 0 {
		return nil
	}
	batch, err := json.Marshal(byService)
	if err == nil {
		err = pins.stash(name, [][]byte{batch})
	}
	if err != nil {
		return fmt.Errorf("leave the queues in %s: %w", pins.pin(name), err)
	}
	return nil
}

// unstashQueues passes what stashQueues has left to add, in the order of each queue.
func unstashQueues[T any](pins pinStore, name string, add func(service uint16, waiting T)) error {
	var byService map[uint16][]T
	err := pins.unstash(name, func(batch []byte) error { return json.Unmarshal(batch, &byService) })
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read the queues from %s: %w", pins.pin(name), err)
	}
	for service, line := range byService {
		for _, waiting := range line {
			add(service, waiting)
		}
	}
	return nil
}
