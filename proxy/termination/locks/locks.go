// Package locks provides named locks that all workers of a gateway share. After a reload, the previous worker keeps its
// sessions, and their writes must be ordered with those of the new worker. The workers also share the secrets of their TLS session
// tickets through the same file.
//
// A lock is a byte range of a file (open file description locks; see fcntl(2)), so the locks need no daemon, and the kernel
// releases those of a worker that dies. Workers of different versions coexist during an upgrade, so offsetOf must never change.
package locks

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/proxy/support/wait"
)

// The pauses between attempts to acquire a lock held by another worker. A blocking fcntl could not be cancelled.
const shortestPause, longestPause = 200 * time.Microsecond, 20 * time.Millisecond

// precedence is how long a waiting request blocks later requests from the same worker. Without it, a stream of shared locks
// would starve an exclusive lock. If it were longer, one slow holder and one waiter could stall everyone who only wants to
// share the lock.
const precedence = 500 * time.Millisecond

// Table is one worker's access to the locks. Its methods may be called concurrently.
type Table struct {
	file *os.File
	fd   uintptr

	mu     sync.Mutex
	queues map[int64]*waitQueue // by offset
}

// waitQueue holds this worker's requests that own or are waiting for one lock.
type waitQueue struct {
	requests []*lockRequest // the oldest first
	holders  int            // how many of them hold the kernel's lock, which belongs to the whole worker
}

// lockRequest is a call of LockAll.
type lockRequest struct {
	isExclusive     map[int64]bool // by the offsets of its locks
	began           time.Time
	isFirstInQueues bool    // no other request of this worker blocks it any more
	held            []int64 // the locks that the kernel has granted
	ended           chan struct{}
}

// The file begins with the stamps; see Stamp.
const stamps, stampSize = 4096, 8

// OpenFile opens or creates the file for one Table. It reserves the file's space, so that Touch cannot fail.
func OpenFile(path string) (*os.File, error) {
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	size, err := file.Seek(0, io.SeekEnd)
	if err == nil {
		_, err = file.Write(make([]byte, max(0, secretsAt+secretsSize-size)))
	}
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// New returns a Table that uses a file from OpenFile.
func New(file *os.File) *Table {
	return &Table{file: file, fd: file.Fd(), queues: map[int64]*waitQueue{}}
}

// LockAll acquires all the given locks, or none if ctx ends first. A lock has either one exclusive holder or any number of
// shared holders. If ctx has already ended, LockAll succeeds only if it need not wait.
func (t *Table) LockAll(ctx context.Context, exclusive, shared []string) (unlockAll func(), err error) {
	r := &lockRequest{isExclusive: map[int64]bool{}, began: time.Now(), ended: make(chan struct{})}
	for _, name := range shared {
		r.isExclusive[offsetOf(name)] = false
	}
	for _, name := range exclusive {
		r.isExclusive[offsetOf(name)] = true
	}
	t.join(r)
	if err := t.lock(ctx, r); err != nil {
		t.leave(r)
		return nil, err
	}
	return func() { t.leave(r) }, nil
}

func (t *Table) lock(ctx context.Context, r *lockRequest) error {
	for rival := t.tryPromote(r); rival != nil; rival = t.tryPromote(r) {
		select {
		case <-rival.ended:
		case <-time.After(precedence / 4):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	for _, offset := range slices.Sorted(maps.Keys(r.isExclusive)) { // a fixed order prevents deadlocks between workers
		if err := t.acquireInOrder(ctx, r, offset); err != nil {
			return err
		}
	}
	return nil
}

// tryPromote moves a request to the front of all its queues, or returns a request that blocks it.
func (t *Table) tryPromote(r *lockRequest) (rival *lockRequest) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for offset, isExclusive := range r.isExclusive {
		for _, other := range slices.Backward(t.queues[offset].requests) {
			if conflicts := isExclusive || other.isExclusive[offset]; conflicts && other.goesBefore(r) {
				return other
			}
		}
	}
	r.isFirstInQueues = true
	return nil
}

func (r *lockRequest) goesBefore(other *lockRequest) bool {
	return r.isFirstInQueues || r.began.Before(other.began) && time.Since(r.began) < precedence
}

// Stamp returns a number that changes whenever any worker calls Touch with the name. Rarely, two names share a stamp.
func (t *Table) Stamp(name string) uint64 {
	var stamp [stampSize]byte
	if _, err := t.file.ReadAt(stamp[:], offsetOfStamp(name)); err != nil {
		return rand.Uint64() // an unknown stamp must compare as changed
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

func (t *Table) join(r *lockRequest) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for offset := range r.isExclusive {
		if t.queues[offset] == nil {
			t.queues[offset] = &waitQueue{}
		}
		t.queues[offset].requests = append(t.queues[offset].requests, r)
	}
}

func (t *Table) leave(r *lockRequest) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, offset := range r.held {
		t.queues[offset].holders--
		if t.queues[offset].holders == 0 {
			t.release(offset)
		}
	}
	for offset := range r.isExclusive {
		q := t.queues[offset]
		q.requests = slices.DeleteFunc(q.requests, func(each *lockRequest) bool { return each == r })
		if len(q.requests) == 0 {
			delete(t.queues, offset)
		}
	}
	close(r.ended)
}

// acquireInOrder acquires a lock. While it waits, it holds the next byte as a turnstile, so that a busy worker cannot keep
// retaking the lock.
func (t *Table) acquireInOrder(ctx context.Context, r *lockRequest, offset int64) error {
	turnstile := offset + 1
	if err := t.poll(ctx, func() error { return t.set(turnstile, unix.F_WRLCK) }); err != nil {
		return err
	}
	defer t.release(turnstile)
	return t.poll(ctx, func() error { return t.acquire(r, offset) })
}

func (t *Table) acquire(r *lockRequest, offset int64) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	kind := int16(unix.F_RDLCK)
	if r.isExclusive[offset] {
		kind = unix.F_WRLCK
	}
	err := t.set(offset, kind)
	if err == nil {
		t.queues[offset].holders++
		r.held = append(r.held, offset)
	}
	return err
}

// poll retries an attempt for as long as another worker holds the lock.
func (t *Table) poll(ctx context.Context, attempt func() error) error {
	for pause := shortestPause; ; pause = min(2*pause, longestPause) {
		switch err := attempt(); {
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
