// Package locks has named locks that all workers of a gateway share. After a reload, the former worker keeps its sessions, and
// their writes must be ordered with those of the new worker.
//
// A lock is a range of a file (open file description locks, see fcntl(2)). So the locks need no daemon, and the kernel
// releases those of a worker that dies. Workers of different versions meet at an upgrade, so offsetOf must never change.
package locks

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/proxy/wait"
)

// The pauses between the attempts to get a lock from another worker. A blocking fcntl could not be cancelled.
const shortestPause, longestPause = 200 * time.Microsecond, 20 * time.Millisecond

// Table is one worker's access to the locks. Its methods may be called concurrently.
type Table struct {
	file *os.File
	fd   uintptr

	mu     sync.Mutex
	queues map[int64]*queue // by offset
}

// queue orders the goroutines of this worker that want one lock.
type queue struct {
	head   chan struct{} // full while a goroutine has the lock, or asks the kernel for it
	length int
}

// The contents of the file are the stamps.
const stamps, stampSize = 4096, 8

// OpenFile opens or creates the file for one Table. It reserves the file's space, so that Touch cannot fail.
func OpenFile(path string) (*os.File, error) {
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	size, err := file.Seek(0, io.SeekEnd)
	if err == nil {
		_, err = file.Write(make([]byte, max(0, stamps*stampSize-size)))
	}
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// New returns the locks in a file from OpenFile.
func New(file *os.File) *Table {
	return &Table{file: file, fd: file.Fd(), queues: map[int64]*queue{}}
}

// LockAll takes several locks, or none if ctx ends first. Waiters get their turns in order.
func (t *Table) LockAll(ctx context.Context, names []string) (unlockAll func(), err error) {
	var taken []func()
	unlockAll = func() {
		for _, unlock := range slices.Backward(taken) {
			unlock()
		}
	}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) { // one order prevents deadlocks
		unlock, err := t.lock(ctx, name)
		if err != nil {
			unlockAll()
			return nil, err
		}
		taken = append(taken, unlock)
	}
	return unlockAll, nil
}

func (t *Table) lock(ctx context.Context, name string) (unlock func(), err error) {
	offset := offsetOf(name)
	q := t.join(offset)
	select {
	case q.head <- struct{}{}:
	case <-ctx.Done():
		t.leave(offset)
		return nil, ctx.Err()
	}
	unlock = func() {
		t.release(offset)
		<-q.head
		t.leave(offset)
	}
	if err := t.acquireInTurn(ctx, offset); err != nil {
		unlock()
		return nil, err
	}
	return unlock, nil
}

// Stamp returns a number that changes whenever any worker calls Touch with the name. Rarely, two names share a stamp.
func (t *Table) Stamp(name string) uint64 {
	var stamp [stampSize]byte
	if _, err := t.file.ReadAt(stamp[:], offsetOfStamp(name)); err != nil {
		return rand.Uint64() // unknown is not equal
	}
	return binary.NativeEndian.Uint64(stamp[:])
}

// Touch changes the stamp of a name.
func (t *Table) Touch(name string) {
	_, _ = t.file.WriteAt(binary.NativeEndian.AppendUint64(nil, rand.Uint64()), offsetOfStamp(name))
}

func offsetOfStamp(name string) int64 { return offsetOf(name) / 2 % stamps * stampSize }

// offsetOf returns the even offset of a lock's byte. Clients choose the names, and must not be able to find a collision.
func offsetOf(name string) int64 {
	sum := sha256.Sum256([]byte(name))
	return int64(binary.BigEndian.Uint64(sum[:])>>2) &^ 1
}

func (t *Table) join(offset int64) *queue {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.queues[offset] == nil {
		t.queues[offset] = &queue{head: make(chan struct{}, 1)}
	}
	t.queues[offset].length++
	return t.queues[offset]
}

func (t *Table) leave(offset int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.queues[offset].length--
	if t.queues[offset].length == 0 {
		delete(t.queues, offset)
	}
}

// acquireInTurn holds the next byte, the turnstile, while it waits. So a busy worker cannot take the lock again and again.
func (t *Table) acquireInTurn(ctx context.Context, offset int64) error {
	turnstile := offset + 1
	if err := t.acquire(ctx, turnstile); err != nil {
		return err
	}
	defer t.release(turnstile)
	return t.acquire(ctx, offset)
}

func (t *Table) acquire(ctx context.Context, offset int64) error {
	for pause := shortestPause; ; pause = min(2*pause, longestPause) {
		switch err := t.set(offset, unix.F_WRLCK); {
		case err == nil:
			return nil
		case !errors.Is(err, unix.EAGAIN):
			return fmt.Errorf("lock a byte of %s: %w", t.file.Name(), err)
		case !wait.Sleep(ctx, pause):
			return ctx.Err()
		}
	}
}

func (t *Table) release(offset int64) { _ = t.set(offset, unix.F_UNLCK) } // it fails only if the file is closed

func (t *Table) set(offset int64, kind int16) error {
	return unix.FcntlFlock(t.fd, unix.F_OFD_SETLK, &unix.Flock_t{Type: kind, Start: offset, Len: 1})
}
