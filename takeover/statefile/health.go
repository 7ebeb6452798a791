package statefile

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync"
	"syscall"
	"time"
)

// ProbeInterval is how often the owner of a DiskHealth should call Probe.
const ProbeInterval = time.Second

// hangTime is how long a write may take. A disk that is merely slow must not move a virtual IP.
const hangTime = 10 * time.Second

// DiskHealth tracks whether a state file can be written. The zero value is healthy. Problem may be called concurrently with the other
// methods, and never waits for the disk.
type DiskHealth struct {
	mu           sync.Mutex
	writeErr     error
	probeErr     error
	writingSince time.Time // zero while no write is in progress
}

// Track runs a function that writes the file, and records its result.
func (h *DiskHealth) Track(write func() error) error {
	h.mu.Lock()
	h.writingSince = time.Now()
	h.mu.Unlock()
	err := write()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.writeErr, h.writingSince = err, time.Time{}
	return err
}

// Probe finds out whether the file system has become read-only or has shut down, before a decision has to wait for it. It writes nothing.
func (h *DiskHealth) Probe(path string) {
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if err == nil {
		err = file.Close()
	}
	if !errors.Is(err, syscall.EROFS) && !errors.Is(err, syscall.EIO) { // other errors, such as EMFILE, do not affect an open file
		err = nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.probeErr = err
}

// Problem returns why the file cannot be written, or nil.
func (h *DiskHealth) Problem() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.writingSince.IsZero() && time.Since(h.writingSince) > hangTime {
		return fmt.Errorf("a write has been waiting for more than %v", hangTime)
	}
	return cmp.Or(h.writeErr, h.probeErr)
}

// CheckWritable returns an error if a daemon could not open and sync an existing file. It changes nothing.
func CheckWritable(path string) error {
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return errors.Join(file.Sync(), file.Close())
}
