package admin

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/proxy/servers"
)

func TestSocketAndDirectoryAreTheOwnersOnly(t *testing.T) {
	old := unix.Umask(0) // so that the test does not depend on the umask
	defer unix.Umask(old)
	dir := filepath.Join(t.TempDir(), "run", "sttcp")
	path := filepath.Join(dir, "admin.sock")
	serve(t, newFake(), Options{Network: "unix", Address: path})
	for file, want := range map[string]fs.FileMode{path: fs.ModeSocket | 0o600, dir: fs.ModeDir | 0o700} {
		info, err := os.Stat(file)
		if err != nil {
			t.Fatal(err)
		}
		if info.Mode() != want {
			t.Errorf("%s has mode %v, want %v", file, info.Mode(), want)
		}
	}
}

// deadSocket creates a socket file on which no process listens.
func deadSocket(t *testing.T) string {
	path := filepath.Join(t.TempDir(), "admin.sock")
	ln, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	ln.(*net.UnixListener).SetUnlinkOnClose(false)
	if err := ln.Close(); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestStaleSocketIsReplaced(t *testing.T) {
	path := deadSocket(t)
	if _, err := dial(t, path, "").Status(context.Background()); !errors.Is(err, unix.ECONNREFUSED) {
		t.Fatalf("the socket is not a dead one: %v", err)
	}
	serve(t, newFake(), Options{Network: "unix", Address: path})
	if _, err := dial(t, path, "").Status(context.Background()); err != nil {
		t.Error(err)
	}
}

func TestLiveSocketIsLeftAlone(t *testing.T) {
	path := serveUnix(t, newFake())
	_, err := Serve(newFake(), Options{Network: "unix", Address: path, Log: quiet})
	if err == nil || !strings.Contains(err.Error(), "another process is listening on "+path) {
		t.Errorf("second server: %v", err)
	}
	if _, err := dial(t, path, "").Status(context.Background()); err != nil {
		t.Errorf("the first one no longer answers: %v", err)
	}
}

// TestBusySocketIsLeftAlone checks that the socket of a process that does not accept connections is
// not replaced.
func TestBusySocketIsLeftAlone(t *testing.T) {
	path := filepath.Join(t.TempDir(), "admin.sock")
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	if err := errors.Join(unix.Bind(fd, &unix.SockaddrUnix{Name: path}), unix.Listen(fd, 0)); err != nil {
		t.Fatal(err)
	}
	first, err := net.Dial("unix", path) // fills the accept queue
	if err != nil {
		t.Fatal(err)
	}
	defer first.Close()
	if _, err := Serve(newFake(), Options{Network: "unix", Address: path, Log: quiet}); err == nil {
		t.Error("a busy socket was replaced")
	}
	if _, err := os.Lstat(path); err != nil {
		t.Errorf("the socket file is gone: %v", err)
	}
}

func TestOtherFilesAreLeftAlone(t *testing.T) {
	dir := t.TempDir()
	file, link := filepath.Join(dir, "file"), filepath.Join(dir, "link")
	err := errors.Join(os.WriteFile(file, []byte("data"), 0o600), os.Symlink(deadSocket(t), link))
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{file, link, dir} {
		_, err := Serve(newFake(), Options{Network: "unix", Address: path, Log: quiet})
		if err == nil || !strings.Contains(err.Error(), "cannot replace "+path) {
			t.Errorf("%s: %v", path, err)
		}
		if _, err := os.Lstat(path); err != nil {
			t.Error(err)
		}
	}
}

func TestTCPNeedsToken(t *testing.T) {
	_, err := Serve(newFake(), Options{Network: "tcp", Address: "127.0.0.1:0", Log: quiet})
	if err == nil || !strings.Contains(err.Error(), "admin.token_file") {
		t.Fatalf("served without a token: %v", err)
	}
	s := serve(t, newFake(), Options{Network: "tcp", Address: "127.0.0.1:0", Token: "secret"})
	for token, want := range map[string]error{"secret": nil, "": ErrToken, "secre": ErrToken, "secrets": ErrToken, "SECRET": ErrToken} {
		c := dial(t, s.Addr().String(), token)
		_, errStatus := c.Status(context.Background())
		_, errOperation := c.Operate(context.Background(), OperationRequest{Name: "web", Op: servers.ThawService}, nil)
		if errStatus != want || errOperation != want {
			t.Errorf("token %q: %v, %v", token, errStatus, errOperation)
		}
	}
	resp, err := http.Get("http://" + s.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	if resp.Body.Close(); !resp.Close {
		t.Error("idle clients without the token can keep the operator out")
	}
}
