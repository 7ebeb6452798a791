package node

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"sttcp/cmd/sttcp/internal/doctor"
)

// ErrLocked means that another process uses the directory.
var ErrLocked = errors.New("in use by another process: stop that process, or configure different directories for this node")

// lockDir creates a directory and locks it. The lock is released when the returned file is closed or the daemon exits. It is on a private
// file, because any user who can read the directory could lock the directory itself.
func lockDir(dir string) (*os.File, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create directory: %w", err)
	}
	f, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_RDONLY|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("lock directory: %w", err)
	}
	err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		err = ErrLocked
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("lock directory %s: %w", dir, err), f.Close())
	}
	return f, nil
}

// errHostLocked means that the network namespace already has a gateway.
var errHostLocked = errors.New("another gateway runs on this host")

// lockHost makes sure that only one gateway runs in this network namespace.
//
// The lock is a fanout group of packet sockets (packet(7)) with room for one member. Such a group belongs to the network namespace and dies
// with its process, like the name of an abstract Unix socket. But joining it needs CAP_NET_RAW, whereas any user could take that name.
func lockHost() (unlock func(), err error) {
	const (
		group     = 0x5354 // "ST"
		members   = 1
		etherType = 0x8888 // a member must receive some protocol; this one is unused and the same in both byte orders
	)
	if err := doctor.Capabilities(); err != nil {
		return nil, err
	}
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, etherType)
	if err != nil {
		return nil, fmt.Errorf("open a packet socket to lock the host: %w", err)
	}
	unlock = func() { _ = unix.Close(fd) }
	fanoutArgs := binary.NativeEndian.AppendUint32(binary.NativeEndian.AppendUint32(nil, group), members)
	err = unix.SetsockoptString(fd, unix.SOL_PACKET, unix.PACKET_FANOUT, string(fanoutArgs))
	if err == nil {
		return unlock, nil
	}
	unlock()
	if errors.Is(err, unix.ENOSPC) {
		return nil, errHostLocked
	}
	return nil, fmt.Errorf("lock the host with packet fanout group %d: %w", group, err)
}
