package listen

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// variable is the environment variable in which a daemon names the sockets that its successor inherits. Each line has a file
// descriptor, a network and an address.
const variable = "_STTCP_SOCKETS"

// socketKey identifies a socket by its network and its configured address.
type socketKey struct{ network, address string }

// hasPortOf reports whether two sockets would compete for a port.
func (k socketKey) hasPortOf(other socketKey) bool {
	_, port, _ := net.SplitHostPort(k.address) // the configuration is valid
	return k.network == other.network && strings.HasSuffix(other.address, ":"+port)
}

type socket interface{ File() (*os.File, error) }

// sockets is global because file descriptors belong to the whole process.
var sockets = struct {
	sync.Mutex
	opened map[socketKey]socket
	kept   map[socketKey]*os.File // from Keep, or from the previous daemon until Release
}{opened: map[socketKey]socket{}, kept: inherit()}

// inherit returns the sockets that the previous daemon passed on. Child processes do not inherit them.
func inherit() map[socketKey]*os.File {
	defer os.Unsetenv(variable)
	files := map[socketKey]*os.File{}
	for line := range strings.Lines(os.Getenv(variable)) {
		var fd int
		var n socketKey
		if _, err := fmt.Sscan(line, &fd, &n.network, &n.address); err == nil {
			unix.CloseOnExec(fd)
			files[n] = os.NewFile(uintptr(fd), n.address)
		}
	}
	return files
}

// open resumes the previous daemon's socket, or creates a socket if there is none.
func open[Socket any](n socketKey, resume func(*os.File) (Socket, error), create func() (Socket, error)) (s Socket, err error) {
	sockets.Lock()
	defer sockets.Unlock()
	for prev, file := range sockets.kept {
		if hasMoved := prev != n && prev.hasPortOf(n); hasMoved {
			_ = file.Close()
			delete(sockets.kept, prev)
		}
	}
	if file := sockets.kept[n]; file != nil {
		s, err = resume(file)
	} else {
		s, err = create()
	}
	if err == nil {
		sockets.opened[n] = any(s).(socket)
	}
	return s, explain(err)
}

// connections is the pseudo-network under which sockets stores a TCP connection. The address in such a key is a label, "#" and the
// connection's local address.
const connections = "connection"

// PassOnConnection lets the daemon after a reload inherit a connection, under a label without spaces. The caller must close the connection
// with CloseConnection.
func PassOnConnection(label string, conn *net.TCPConn) {
	sockets.Lock()
	defer sockets.Unlock()
	sockets.opened[socketKey{connections, label + "#" + conn.LocalAddr().String()}] = conn
}

// CloseConnection closes a connection that was given to PassOnConnection. After Keep, the connection stays open for the next daemon.
func CloseConnection(conn *net.TCPConn) error {
	sockets.Lock()
	defer sockets.Unlock()
	maps.DeleteFunc(sockets.opened, func(_ socketKey, s socket) bool { return s == socket(conn) })
	return conn.Close()
}

// InheritConnections returns the previous daemon's connections that have the lowest label with the given prefix. Call it before Release.
func InheritConnections(prefix string) (label string, conns []*net.TCPConn) {
	sockets.Lock()
	defer sockets.Unlock()
	byAddress := func(a, b socketKey) int { return strings.Compare(a.address, b.address) }
	for _, n := range slices.SortedFunc(maps.Keys(sockets.kept), byAddress) {
		own, _, _ := strings.Cut(n.address, "#")
		if n.network != connections || !strings.HasPrefix(own, prefix) || label != "" && own != label {
			continue
		}
		if conn, err := net.FileConn(sockets.kept[n]); err == nil {
			label = own
			conns = append(conns, conn.(*net.TCPConn))
		}
	}
	return label, conns
}

// Keep makes the open ports stay bound when their sockets are closed. A daemon calls it before it stops for a reload.
func Keep() {
	sockets.Lock()
	defer sockets.Unlock()
	for n, s := range sockets.opened {
		if file, err := s.File(); err == nil { // otherwise the next daemon binds the port again
			sockets.kept[n] = file
		}
	}
}

// PassOn makes the next program inherit the kept sockets and returns the environment variable that names them.
func PassOn() string {
	sockets.Lock()
	defer sockets.Unlock()
	var list strings.Builder
	list.WriteString(variable + "=")
	for n, file := range sockets.kept {
		_, _ = unix.FcntlInt(file.Fd(), unix.F_SETFD, 0) // it fails only for a closed file
		fmt.Fprintln(&list, file.Fd(), n.network, n.address)
	}
	return list.String()
}

// Release closes the previous daemon's sockets, except those in use. A daemon calls it when its start has succeeded.
func Release() {
	sockets.Lock()
	defer sockets.Unlock()
	for _, file := range sockets.kept {
		_ = file.Close()
	}
	clear(sockets.kept)
}

// stopListening makes a kept socket refuse connections. If they queued instead, a full queue would make the virtual IP look
// dead to the standbys. Without SO_REUSEADDR, the socket still keeps other programs from binding its port.
func stopListening(n socketKey) {
	sockets.Lock()
	defer sockets.Unlock()
	if file := sockets.kept[n]; file != nil {
		_ = unix.SetsockoptInt(int(file.Fd()), unix.SOL_SOCKET, unix.SO_REUSEADDR, 0)
		_ = unix.Shutdown(int(file.Fd()), unix.SHUT_RD) // fails only if the socket has already stopped
	}
}

// resumeListening undoes stopListening. SO_REUSEADDR comes first, because the previous daemon's connections still use the port.
func resumeListening(file *os.File) (net.Listener, error) {
	const backlog = 1 << 16 // the kernel limits it to net.core.somaxconn
	fd := int(file.Fd())
	if err := errors.Join(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1), unix.Listen(fd, backlog)); err != nil {
		return nil, fmt.Errorf("listen again on %s: %w", file.Name(), err)
	}
	return net.FileListener(file)
}
