package intercept

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// The holder is a child process of the gateway that keeps the listening sockets open. So
// new connections are admitted while no daemon runs. The next daemon gets the sockets from
// the holder by a Unix socket.

// HoldCommand is the command-line argument of the holder. A program that gets it must call Hold.
const HoldCommand = "hold-listeners"

// firstInherited is the file descriptor of the holder's Unix socket. The listening sockets have the next numbers.
const firstInherited = 3

// holderTimeout limits how long a daemon waits for the holder. A holder that has just been started on a
// busy host needs a while.
const holderTimeout = 5 * time.Second

// end is the message that ends the holder.
var end = []byte("end")

// Hold runs the holder. It returns when a daemon has called Remove. Unless alongside is nil, Hold starts it
// in a goroutine, with the directory of the holder's Unix socket.
func Hold(alongside func(dir string)) error {
	listeners := inherited()
	socket := os.NewFile(firstInherited, "holder")
	l, err := net.FileListener(socket)
	if err != nil {
		return fmt.Errorf("hold listeners: %w", err)
	}
	unixListener, ok := l.(*net.UnixListener)
	if !ok {
		return errors.New("hold listeners: the first descriptor is no Unix socket")
	}
	if alongside != nil {
		go alongside(filepath.Dir(unixListener.Addr().String()))
	}
	defer socket.Close()
	for {
		c, err := unixListener.AcceptUnix()
		if errors.Is(err, net.ErrClosed) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("hold listeners: %w", err)
		}
		go func() { // a daemon that is stopped with its connection open must not delay the next one
			if sendListeners(c, listeners) {
				_ = unixListener.Close()
			}
		}()
	}
}

// inherited returns the listening sockets that the holder has inherited. It closes all other inherited files,
// such as a pipe whose reader waits for its end.
func inherited() (listeners []int) {
	next := firstInherited + 1
	for ; ; next++ {
		if listening, err := unix.GetsockoptInt(next, unix.SOL_SOCKET, unix.SO_ACCEPTCONN); err != nil || listening == 0 {
			break
		}
		listeners = append(listeners, next)
	}
	open, _ := os.ReadDir("/proc/self/fd")
	for _, f := range open {
		fd, err := strconv.Atoi(f.Name())
		what, linkErr := os.Readlink("/proc/self/fd/" + f.Name())
		isOfRuntime := strings.HasPrefix(what, "anon_inode:") // Go's runtime needs these: epoll and eventfd
		if err == nil && linkErr == nil && fd >= next && !isOfRuntime {
			_ = unix.Close(fd)
		}
	}
	return listeners
}

// sendListeners sends the listening sockets to a daemon. It returns true if that daemon replies `end`.
func sendListeners(c *net.UnixConn, listeners []int) (ended bool) {
	defer c.Close()
	if _, _, err := c.WriteMsgUnix([]byte{0}, unix.UnixRights(listeners...), nil); err != nil {
		return false
	}
	n, _ := c.Read(make([]byte, len(end)))
	return n > 0
}

// fetchListeners gets the listening sockets from the holder. It returns the connection to the holder, which is still open.
func fetchListeners(path string) (listeners []int, holder *net.UnixConn, err error) {
	c, err := net.DialTimeout("unix", path, holderTimeout)
	if err != nil {
		return nil, nil, err
	}
	holder = c.(*net.UnixConn)
	_ = holder.SetDeadline(time.Now().Add(holderTimeout))
	rights := make([]byte, unix.CmsgSpace(4*8))
	_, n, _, _, err := holder.ReadMsgUnix(make([]byte, 1), rights)
	var messages []unix.SocketControlMessage
	if err == nil {
		messages, err = unix.ParseSocketControlMessage(rights[:n])
	}
	if err == nil && len(messages) != 1 {
		err = errors.New("it has no listeners")
	}
	if err == nil {
		listeners, err = unix.ParseUnixRights(&messages[0])
	}
	if err != nil {
		return nil, nil, errors.Join(err, holder.Close())
	}
	for _, fd := range listeners {
		unix.CloseOnExec(fd)
	}
	return listeners, holder, nil
}

// endHolder ends the holder, if there is one.
func endHolder(path string) error {
	listeners, holder, err := fetchListeners(path)
	if err == nil {
		for _, fd := range listeners {
			_ = unix.Close(fd)
		}
		_, err = holder.Write(end)
		err = errors.Join(err, holder.Close())
	}
	if err != nil && !isNoHolder(err) {
		return fmt.Errorf("end the holder of listeners: %w", err)
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("remove socket of the holder: %w", err)
	}
	return nil
}

// hasHolder reports whether a holder listens at path.
func hasHolder(path string) bool {
	c, err := net.DialTimeout("unix", path, holderTimeout)
	if err == nil {
		_ = c.Close()
	}
	return err == nil
}

// isNoHolder reports whether an error means that there is no holder.
func isNoHolder(err error) bool {
	return errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ECONNREFUSED)
}

// Hold starts a holder with this daemon's listening sockets, unless there is one already, or Withdraw was called.
func (in *Interceptor) Hold() error {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.isWithdrawn || hasHolder(in.path) {
		return nil
	}
	if err := os.Remove(in.path); err != nil && !errors.Is(err, os.ErrNotExist) { // left by a holder that was killed
		return fmt.Errorf("start the holder of listeners: %w", err)
	}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: in.path, Net: "unix"})
	if err != nil {
		return fmt.Errorf("start the holder of listeners: %w", err)
	}
	l.SetUnlinkOnClose(false)
	defer l.Close()
	socket, err := l.File()
	if err != nil {
		return fmt.Errorf("start the holder of listeners: %w", err)
	}
	defer socket.Close()
	cmd := exec.Command("/proc/self/exe", HoldCommand)
	cmd.Args[0] = "sttcp"
	cmd.ExtraFiles = []*os.File{socket}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // so that signals to this daemon's group do not end the holder
	for _, listener := range slices.Concat(in.listeners, in.workerListeners) {
		fd, err := unix.FcntlInt(uintptr(listener), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("start the holder of listeners: %w", err)
		}
		f := os.NewFile(uintptr(fd), "listener")
		defer f.Close()
		cmd.ExtraFiles = append(cmd.ExtraFiles, f)
	}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start the holder of listeners: %w", err)
	}
	go cmd.Wait() //nolint:errcheck // the holder ends after this daemon, or when Remove is called
	return nil
}
