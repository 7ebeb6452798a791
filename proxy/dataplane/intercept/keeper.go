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

// The socket keeper is a child process of the daemon that keeps the listening sockets open, so that new connections are admitted while no
// daemon is running. The next daemon receives the sockets from the keeper over a Unix socket.

// KeeperCommand is the command-line argument of the keeper. A program that gets it must call RunKeeper.
const KeeperCommand = "keep-listeners"

// KeeperVersion must increase if a daemon can no longer use the keepers of previous versions. A reload is then refused.
const KeeperVersion = 1

// firstInherited is the file descriptor of the keeper's Unix socket. The listening sockets have the next numbers.
const firstInherited = 3

// keeperTimeout limits how long a daemon waits for the keeper. A keeper that has just been started on a
// busy host needs a while.
const keeperTimeout = 5 * time.Second

// end is the message that stops the keeper.
var end = []byte("end")

// RunKeeper runs the keeper. It returns when a daemon has called Remove. Unless alongside is nil, RunKeeper starts it
// in a goroutine, with the directory of the keeper's Unix socket.
func RunKeeper(alongside func(dir string)) error {
	listeners := inherited()
	socket := os.NewFile(firstInherited, "keeper")
	l, err := net.FileListener(socket)
	if err != nil {
		return fmt.Errorf("keep listeners: %w", err)
	}
	unixListener, ok := l.(*net.UnixListener)
	if !ok {
		return errors.New("keep listeners: the first descriptor is not a Unix socket")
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
			return fmt.Errorf("keep listeners: %w", err)
		}
		go func() { // a daemon that is stopped with its connection open must not delay the next one
			if sendListeners(c, listeners) {
				_ = unixListener.Close()
			}
		}()
	}
}

// inherited returns the listening sockets that the keeper has inherited. It closes all other inherited files, such as a pipe whose reader
// is waiting for EOF.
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

// sendListeners sends the listening sockets to a daemon. It returns true if that daemon replies with `end`.
func sendListeners(c *net.UnixConn, listeners []int) (ended bool) {
	defer c.Close()
	if _, _, err := c.WriteMsgUnix([]byte{0}, unix.UnixRights(listeners...), nil); err != nil {
		return false
	}
	n, _ := c.Read(make([]byte, len(end)))
	return n > 0
}

// fetchListeners gets the listening sockets from the keeper. It returns the connection to the keeper, which is still open.
func fetchListeners(path string) (listeners []int, keeper *net.UnixConn, err error) {
	c, err := net.DialTimeout("unix", path, keeperTimeout)
	if err != nil {
		return nil, nil, err
	}
	keeper = c.(*net.UnixConn)
	_ = keeper.SetDeadline(time.Now().Add(keeperTimeout))
	rights := make([]byte, unix.CmsgSpace(4*8))
	_, n, _, _, err := keeper.ReadMsgUnix(make([]byte, 1), rights)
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
		return nil, nil, errors.Join(err, keeper.Close())
	}
	for _, fd := range listeners {
		unix.CloseOnExec(fd)
	}
	return listeners, keeper, nil
}

// endKeeper stops the keeper, if there is one.
func endKeeper(path string) error {
	listeners, keeper, err := fetchListeners(path)
	if err == nil {
		for _, fd := range listeners {
			_ = unix.Close(fd)
		}
		_, err = keeper.Write(end)
		err = errors.Join(err, keeper.Close())
	}
	if err != nil && !isNoKeeper(err) {
		return fmt.Errorf("end the socket keeper: %w", err)
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("remove the keeper's socket: %w", err)
	}
	return nil
}

// hasKeeper reports whether a keeper listens at path.
func hasKeeper(path string) bool {
	c, err := net.DialTimeout("unix", path, keeperTimeout)
	if err == nil {
		_ = c.Close()
	}
	return err == nil
}

// isNoKeeper reports whether an error means that there is no keeper.
func isNoKeeper(err error) bool {
	return errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ECONNREFUSED)
}

// StartKeeper starts a keeper with this daemon's listening sockets, unless there is one already, or Withdraw was called.
func (in *Interceptor) StartKeeper() error {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.isWithdrawn || hasKeeper(in.path) {
		return nil
	}
	if err := os.Remove(in.path); err != nil && !errors.Is(err, os.ErrNotExist) { // left by a keeper that was killed
		return fmt.Errorf("start the socket keeper: %w", err)
	}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: in.path, Net: "unix"})
	if err != nil {
		return fmt.Errorf("start the socket keeper: %w", err)
	}
	l.SetUnlinkOnClose(false)
	defer l.Close()
	socket, err := l.File()
	if err != nil {
		return fmt.Errorf("start the socket keeper: %w", err)
	}
	defer socket.Close()
	cmd := exec.Command("/proc/self/exe", KeeperCommand)
	cmd.Args[0] = "sttcp"
	cmd.ExtraFiles = []*os.File{socket}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // so that signals to this daemon's group do not end the keeper
	for _, listener := range slices.Concat(in.listeners, in.workerListeners) {
		fd, err := unix.FcntlInt(uintptr(listener), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("start the socket keeper: %w", err)
		}
		f := os.NewFile(uintptr(fd), "listener")
		defer f.Close()
		cmd.ExtraFiles = append(cmd.ExtraFiles, f)
	}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start the socket keeper: %w", err)
	}
	go cmd.Wait() //nolint:errcheck // the keeper exits after this daemon does, or when Remove is called
	return nil
}
