package intercept

import (
	"errors"
	"io"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// open calls Open on the lab's gateway.
func (l lab) open(t *testing.T, filter counter) (a *Interceptor) {
	t.Helper()
	in(t, l.gateway, func() (err error) {
		a, err = Open(l.socket, filter.Program)
		return err
	})
	t.Cleanup(func() { _ = a.Close() })
	return a
}

// While no daemon runs, the keeper's sockets still admit new connections. The next daemon gets the same sockets.
func TestKeeper(t *testing.T) {
	l, filter := newLab(t), newCounter(t)
	a := l.open(t, filter)
	read, write, err := os.Pipe() // the keeper must close this pipe, which it inherits
	if err != nil {
		t.Fatal(err)
	}
	if _, err := unix.FcntlInt(write.Fd(), unix.F_SETFD, 0); err != nil {
		t.Fatal(err)
	}
	in(t, l.gateway, a.StartKeeper)
	if err := errors.Join(write.Close(), read.SetReadDeadline(time.Now().Add(10*time.Second))); err != nil {
		t.Fatal(err)
	}
	if _, err := read.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("the keeper keeps a pipe open: %v", err)
	}
	at, err := unix.Getsockname(a.Listeners()[0])
	if err != nil {
		t.Fatal(err)
	}
	admits := func() {
		t.Helper()
		in(t, l.gateway, func() error {
			fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK, 0)
			if err != nil {
				return err
			}
			defer unix.Close(fd)
			if err := unix.Connect(fd, at); !errors.Is(err, unix.EINPROGRESS) {
				t.Errorf("the listener does more than to count: %v", err)
			}
			return nil
		})
		if filter.count(t) == 0 {
			t.Error("no connection is admitted")
		}
	}
	admits()
	if err := a.Close(); err != nil {
		t.Fatal(err)
	}
	admits()
	next := l.open(t, filter)
	if len(next.Listeners()) != 2 {
		t.Error("the next daemon has other listeners")
	}
	admits()
	_, keeper, err := fetchListeners(l.socket)
	if err == nil {
		_, err = keeper.Write(end)
	}
	if err != nil {
		t.Fatal(err)
	}
	for !isNoKeeper(err) { // until the keeper has ended
		_, _, err = fetchListeners(l.socket)
	}
	in(t, l.gateway, next.StartKeeper)
	_, silent, err := fetchListeners(l.socket)
	if err != nil {
		t.Fatalf("no other keeper replaces the one that was killed: %v", err)
	}
	defer silent.Close() // the keeper serves Remove while this connection is still open
	in(t, l.gateway, func() error { return errors.Join(remove(l.socket), next.Close()) })
	if _, _, err := fetchListeners(l.socket); !isNoKeeper(err) {
		t.Errorf("the keeper is still there: %v", err)
	}
}

// remove is Remove without its description.
func remove(path string) error {
	_, err := Remove(path)
	return err
}
