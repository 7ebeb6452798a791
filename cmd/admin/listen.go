package admin

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
	"sttcp/takeover/listen"
)

// newListener opens the listener. Only the owner can use a Unix socket, because its clients can stop the service.
func newListener(network, address string, virtual []netip.Addr) (net.Listener, error) {
	if network != "unix" {
		return listen.TCP(address, virtual)
	}
	if err := os.MkdirAll(filepath.Dir(address), 0o700); err != nil {
		return nil, err
	}
	if err := removeStale(address); err != nil {
		return nil, err
	}
	// Linux creates the socket file with the mode of the unbound socket, so the file never has
	// other permissions.
	lc := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var err error
		e := c.Control(func(fd uintptr) { err = unix.Fchmod(int(fd), 0o600) })
		return errors.Join(e, err)
	}}
	return lc.Listen(context.Background(), network, address)
}

// removeStale removes a socket file if no process listens on it, that is, if connecting to it is refused.
func removeStale(path string) error {
	conn, err := net.Dial("unix", path)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil
	case err == nil:
		_ = conn.Close()
		return fmt.Errorf("another process is listening on %s: stop it, or change admin.listen or node.run_dir", path)
	}
	if info, statErr := os.Lstat(path); statErr == nil && info.Mode().Type() == os.ModeSocket && errors.Is(err, unix.ECONNREFUSED) {
		return os.Remove(path)
	}
	return fmt.Errorf("cannot replace %s (%w): remove it, or change admin.listen", path, err)
}
