// Package access tests that a service admits only the clients that allow, deny and maxrate_per_client permit.
package access

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) { world.Main(m) }

// stranger is the host of a second client.
const stranger = "s3"

// newWorld returns a world with a second client, whose servers echo at port 7.
func newWorld(t *testing.T) (w *world.World, friend, other *lab.Host) {
	t.Helper()
	w = world.New(t, lab.Options{}, stranger)
	w.Serve(world.TestServer(7))
	return w, w.Lab.Host(world.ClientHost), w.Lab.Host(stranger)
}

// echo returns a service with further keys, which leads to port 7 of the servers.
func echo(name string, port int, keys ...string) rig.Service {
	return rig.Service{Name: name, Ports: fmt.Sprint(port), Servers: []string{"s1:7", "s2:7"}, Extra: strings.Join(keys, "\n")}
}

func at(address netip.Addr, port int) netip.AddrPort {
	return netip.AddrPortFrom(address, uint16(port))
}

// dial connects from a host. The connection is closed when the test ends.
func dial(w *world.World, from *lab.Host, to netip.AddrPort, limit time.Duration) (*rig.Conn, error) {
	ctx, cancel := context.WithTimeout(w.Ctx, limit)
	defer cancel()
	c, err := rig.Dial(ctx, from, to)
	if err != nil {
		return nil, err
	}
	w.Cleanup(func() { _ = c.Close() })
	return c, c.SetDeadline(time.Now().Add(world.Patience))
}

// ask opens a connection, sends the header, and checks an echo.
func ask(w *world.World, from *lab.Host, to netip.AddrPort, header string) error {
	c, err := dial(w, from, to, world.Patience)
	if err != nil {
		return err
	}
	defer c.Close()
	return c.Ask(header+"say hello", "hello")
}

func isReset(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

func wantReset(w *world.World, what string, err error) {
	w.Helper()
	if !isReset(err) {
		w.Errorf("%s: the error is %v, want a reset", what, err)
	}
}

// waitRefused waits until a service has counted exactly n refusals for a reason.
func waitRefused(w *world.World, service, reason string, n uint64) {
	w.Helper()
	w.Until("the count of refusals", func() error {
		if got, isShown := w.Service(service).Refused[reason]; got != n || !isShown {
			return fmt.Errorf("service %s has refused %v, want %d %s", service, w.Service(service).Refused, n, reason)
		}
		return nil
	})
}

func writeList(w *world.World, path string, entries ...any) {
	w.Helper()
	var text []byte
	for _, e := range entries {
		text = fmt.Appendln(text, e)
	}
	w.Must(os.WriteFile(path, text, 0o600))
}

func nft(w *world.World, args ...string) string {
	w.Helper()
	out, err := w.Gateway.Host.Run(w.Ctx, "nft", args...)
	w.Must(err)
	return out
}
