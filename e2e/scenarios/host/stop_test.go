package host

import (
	"context"
	"errors"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// newEcho creates an echo service for IPv4 and IPv6 with a drain time. It also returns the host's footprint
// before the gateway's start.
func newEcho(t *testing.T, drain string) (w *world.World, before string) {
	t.Helper()
	w = world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	before = w.Footprint()
	w.MustStart(rig.Config{
		Services: []rig.Service{{Name: "svc", Ports: "7"}, {Name: "svc6", Ports: "7", IPv6: true, Extra: "source: client"}},
		Extra:    "drain: " + drain,
	})
	if w.Footprint() == before {
		t.Fatal("the gateway put nothing up: the check does not check")
	}
	return w, before
}

// TestStopDrains stops a gateway with two clients. One ends in time, and must get all responses. The other one
// must get a RST when the drain time is over.
func TestStopDrains(t *testing.T) {
	t.Parallel()
	w, before := newEcho(t, "1500ms")
	ends, stays := w.Dial(lab.VIP4, 7), w.Dial(lab.VIP4, 7)
	w.Echoes(ends)
	w.Echoes(stays)
	w.Must(w.Gateway.Signal(unix.SIGTERM))
	w.Until("stopping", func() error { return w.Logged("msg=stopping") })
	w.Echoes(ends)
	w.Echoes(stays)
	w.Must(ends.HangUp())

	w.WaitExit()
	for _, parts := range [][]string{
		{"connection ended", "client=" + stays.LocalAddr().String(), "end=killed"},
		{"msg=stopped", "connections_cut=1"},
	} {
		w.Must(w.Logged(parts...))
	}
	if got, err := stays.ReadLine(); err == nil {
		t.Errorf("the client that was cut reads %q", got)
	}
	w.CheckGone(before)
}

// TestStopWaitsForTheLast checks that a gateway ends as soon as its last connection has ended.
func TestStopWaitsForTheLast(t *testing.T) {
	t.Parallel()
	w, before := newEcho(t, "1h")
	c := w.Dial(lab.VIP4, 7)
	w.Echoes(c)
	w.Must(w.Gateway.Signal(unix.SIGTERM))
	w.Until("stopping", func() error { return w.Logged("msg=stopping") })
	w.Echoes(c)
	w.Must(c.HangUp())
	w.WaitExit()
	w.Must(w.Logged("msg=stopped", "connections_cut=0"))
	w.CheckGone(before)
}

// TestStartAfterKill checks that a gateway works after a crash and restart, and then stops without leftovers.
func TestStartAfterKill(t *testing.T) {
	t.Parallel()
	w, before := newEcho(t, "1s")
	w.Must(w.Gateway.Host.KillAll()) // also the socket keeper
	if w.Footprint() == before {
		t.Error("a killed gateway left nothing: its clients get resets now")
	}
	ctx, cancel := context.WithTimeout(w.Ctx, 100*time.Millisecond)
	defer cancel()
	if _, err := rig.Dial(ctx, w.Lab.Host(world.ClientHost), netip.AddrPortFrom(lab.VIP4, 7)); errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("a new client does not wait for the next daemon: %v", err)
	}
	w.RestartGateway("s1 up, s2 up, s1 up, s2 up")
	w.Route(world.Clients6, "s1", "s2")
	for _, vip := range []netip.Addr{lab.VIP4, lab.VIP6} {
		c := w.Dial(vip, 7)
		w.Echoes(c)
		w.Must(c.HangUp())
	}
	w.StopGateway()
	w.CheckGone(before)
}

// TestStopClosesIdleHTTP stops a gateway that would wait an hour. No client closes its connection, and a download must still complete.
func TestStopClosesIdleHTTP(t *testing.T) {
	t.Parallel()
	for _, legs := range []string{"legs: 1", "legs: 2"} {
		t.Run(legs, func(t *testing.T) {
			t.Parallel()
			w := world.New(t, lab.Options{})
			site := filepath.Join(w.Lab.Dir, "site")
			w.Must(os.MkdirAll(site, 0o755))
			w.Must(world.Bulk.WriteFile(filepath.Join(site, "bulk")))
			w.Serve((&world.WebDialog{IsNameless: true}).Serve)
			before := w.Footprint()
			w.MustStart(rig.Config{Services: []rig.Service{{Name: "web", Ports: "80", Extra: "protocol: http\n" + legs}}, Extra: "drain: 1h"})
			unused, idle, download := w.Dial(lab.VIP4, 80), w.Dial(lab.VIP4, 80), w.Dial(lab.VIP4, 80)
			w.Must(world.FetchIndex(idle))
			file, err := download.Get("/bulk")
			w.Must(err)
			expectFIN := func(name string, c *rig.Conn) {
				if rest, err := io.ReadAll(c); len(rest) > 0 || err != nil {
					t.Fatalf("%s has got %q and %v, want a FIN", name, rest, err)
				}
			}

			w.Must(w.Gateway.Signal(unix.SIGTERM))
			expectFIN("the idle client", idle)
			expectFIN("the client without a request", unused)
			w.Must(world.Bulk.Check(file.Body))
			expectFIN("the download", download)
			w.WaitExit()
			w.Must(w.Logged("msg=stopped", "connections_cut=0"))
			w.CheckGone(before)
		})
	}
}
