package bpffs

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"sttcp/proxy/dataplane/datapath/bpfmap"
)

// A stash is a pinned eBPF array in which a daemon leaves batches of data for the next daemon. The batches contain
// passwords and must not reach a disk, and the kernel never swaps a map out. Each batch is prefixed by its length; the length
// 0 marks the end.
const (
	stashPage   = 4096 // bytes in a value of the array
	stashLength = 4    // bytes of a batch's length
)

// Stash creates the named stash. No batch may be empty.
func (pins Dir) Stash(name string, batches [][]byte) error {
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
	content, err := bpfmap.Memory(m)
	if err != nil {
		return err
	}
	defer unix.Munmap(content) //nolint:errcheck // cannot fail
	writeBatches(content, batches)
	return m.Pin(pins.Pin(name))
}

// Unstash passes the batches of a stash to apply and erases the stash. It returns fs.ErrNotExist if there is no such stash.
func (pins Dir) Unstash(name string, apply func(batch []byte) error) error {
	m, err := ebpf.LoadPinnedMap(pins.Pin(name), nil)
	if err != nil {
		return err
	}
	defer m.Close()
	if err := os.Remove(pins.Pin(name)); err != nil {
		return err
	}
	content, err := bpfmap.Memory(m)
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

// StashQueues saves the waiting clients of each service for the next daemon.
func StashQueues[T any](pins Dir, name string, byService map[uint16][]T) error {
	if len(byService) == 0 {
		return nil
	}
	batch, err := json.Marshal(byService)
	if err == nil {
		err = pins.Stash(name, [][]byte{batch})
	}
	if err != nil {
		return fmt.Errorf("save the queues in %s: %w", pins.Pin(name), err)
	}
	return nil
}

// UnstashQueues calls add for each client that StashQueues saved, in the order of each queue.
func UnstashQueues[T any](pins Dir, name string, add func(service uint16, waiting T)) error {
	var byService map[uint16][]T
	err := pins.Unstash(name, func(batch []byte) error { return json.Unmarshal(batch, &byService) })
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read the queues from %s: %w", pins.Pin(name), err)
	}
	for service, line := range byService {
		for _, waiting := range line {
			add(service, waiting)
		}
	}
	return nil
}
