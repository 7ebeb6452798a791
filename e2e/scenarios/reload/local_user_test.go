package reload

import (
	"context"
	"io"
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/world"
)

// TestLocalUserCannotFailReload tries during a reload to take what the daemon needs, by means that need no privileges.
func TestLocalUserCannotFailReload(t *testing.T) {
	t.Parallel()
	w := world.NewDuo(t, false)
	active, _ := w.Roles()
	h := active.Host
	stateDir, err := os.Open(h.File("state"))
	w.Must(err)
	defer stateDir.Close()
	reloading, end := context.WithCancel(w.Ctx)
	var grabbing sync.WaitGroup
	defer grabbing.Wait()
	defer end()
	for what, grab := range map[string]func() error{
		"the state directory": func() error { return unix.Flock(int(stateDir.Fd()), unix.LOCK_EX|unix.LOCK_NB) },
		"an abstract socket":  func() error { return keepOpen(t)(net.Listen("unix", "@sttcp")) },
		"gossip's TCP port":   func() error { return keepOpen(t)(net.Listen("tcp", ":7946")) },
		"gossip's UDP port":   func() error { return keepOpen(t)(net.ListenPacket("udp", ":7946")) },
		"the link's port":     func() error { return keepOpen(t)(net.Listen("tcp", ":7947")) },
	} {
		grabbing.Go(func() {
			for reloading.Err() == nil {
				if h.Do(grab) == nil {
					t.Log("the user has taken", what)
					return
				}
				time.Sleep(2 * time.Millisecond)
			}
		})
	}
	w.Operate("reload")
	w.Roles()
}

// keepOpen returns a function that closes a socket at the end of the test, unless opening it has failed.
func keepOpen(t *testing.T) func(socket io.Closer, err error) error {
	return func(socket io.Closer, err error) error {
		if err == nil {
			t.Cleanup(func() { _ = socket.Close() })
		}
		return err
	}
}
