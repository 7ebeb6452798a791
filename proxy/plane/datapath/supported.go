package datapath

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"

	"golang.org/x/sys/unix"

	"sttcp/proxy/plane/datapath/attach"
	"sttcp/proxy/plane/datapath/bpffs"
)

// Supported checks whether the kernel has everything that the data plane needs.
// It loads the data plane in a new network namespace.
func Supported() error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // the thread ends with the goroutine, and the namespace with the thread
		done <- trySupport()
	}()
	return <-done
}

func trySupport() error {
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return fmt.Errorf("make network namespace: %w", err)
	}
	dir, err := os.MkdirTemp("", "sttcp-try-")
	if err != nil {
		return err
	}
	defer os.Remove(dir)
	d, err := Open(Config{Dir: filepath.Join(dir, "bpf"), Connections: 1})
	if err != nil {
		return errors.Join(err, bpffs.Dir(filepath.Join(dir, "bpf")).Remove())
	}
	return errors.Join(attach.Steer(d.pins, d.objs.Steer), d.Remove())
}
