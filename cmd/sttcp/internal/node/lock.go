package node

import (
	"errors"
	"fmt"
	"net"
	"os"

	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
)

// ErrLocked means that another process uses the directory.
var ErrLocked = errors.New("another process uses it: stop that process, or configure other directories for this node")

// lockDir creates a directory and locks it. The lock ends when the result is closed, or with the daemon.
func lockDir(dir string) (*os.File, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create directory: %w", err)
	}
	f, err := os.Open(dir)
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

// hostLock is the abstract socket at which a gateway listens. It belongs to the network namespace.
const hostLock = "@sttcp"

// lockHost makes sure that only one gateway runs in this network namespace. It ignores a socket of another user, who
// could otherwise prevent the start.
func lockHost() (unlock func(), err error) {
	l, err := net.Listen("unix", hostLock)
	if err == nil {
		return func() { _ = l.Close() }, nil
	}
	byRoot := true
	if c, err := net.Dial("unix", hostLock); err == nil {
		defer c.Close()
		owner, err := admin.PeerUID(c.(*net.UnixConn))
		byRoot = err != nil || owner == 0
	}
	if byRoot {
		return nil, fmt.Errorf("another gateway runs on this host, add the virtual IPs to its configuration: %w", err)
	}
	return func() {}, nil
}
