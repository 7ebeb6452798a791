package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
)

// footprint returns what a gateway adds to its host: nftables rules, routes and addresses.
func (w *world) footprint() string {
	w.Helper()
	var all strings.Builder
	for _, cmd := range []string{
		"nft -s list ruleset", "ip -4 rule", "ip -6 rule",
		"ip -4 route show table all", "ip -6 route show table all", "ip -brief addr",
	} {
		args := strings.Fields(cmd)
		out, err := w.Lab.Host("g1").Run(w.Ctx, args[0], args[1:]...)
		w.Must(err)
		fmt.Fprintf(&all, "# %s\n%s", cmd, out)
	}
	return all.String()
}

// newEcho creates an echo service for IPv4 and IPv6 with a drain time. It also returns the host's footprint
// before the gateway's start.
func newEcho(t *testing.T, drain string) (w *world, before string) {
	t.Helper()
	w = newWorld(t, lab.Options{})
	w.serve(testServer(7))
	before = w.footprint()
	w.start(rig.Config{
		Services: []rig.Service{{Name: "svc", Ports: "7"}, {Name: "svc6", Ports: "7", IPv6: true, Extra: "source: client"}},
		Extra:    "drain: " + drain,
	})
	if w.footprint() == before {
		t.Fatal("the gateway put nothing up: the check does not check")
	}
	return w, before
}

// echoes sends a line and checks the echo.
func (w *world) echoes(c *rig.Conn) {
	w.Helper()
	if err := c.Ask("say hello", "hello"); err != nil {
		w.Fatalf("%v; the gateway: %s", err, w.Gateway.Log())
	}
}

// checkGone checks that a stopped gateway has left nothing on its host.
func (w *world) checkGone(before string) {
	w.Helper()
	if after := w.footprint(); after != before {
		w.Errorf("left behind; before:\n%s\nafter:\n%s", before, after)
	}
}

// ends waits for the gateway's clean end. If it hangs, its goroutine stacks are printed.
func (w *world) ends() {
	w.Helper()
	ctx, cancel := context.WithTimeout(w.Ctx, patience/2)
	defer cancel()
	if err := w.Gateway.Wait(ctx); err != nil {
		_ = w.Gateway.Signal(unix.SIGQUIT)
		_ = w.Gateway.Wait(w.Ctx)
		w.Fatalf("the end of the gateway: %v; its log: %s", err, w.Gateway.Log())
	}
}

// TestStopDrains stops a gateway with two clients. One ends in time, and must get all responses. The other one
// must get a RST when the drain time is over.
func TestStopDrains(t *testing.T) {
	t.Parallel()
	w, before := newEcho(t, "1500ms")
	ends, stays := w.dial(lab.VIP4, 7), w.dial(lab.VIP4, 7)
	w.echoes(ends)
	w.echoes(stays)
	w.Must(w.Gateway.Signal(unix.SIGTERM))
	w.Until("stopping", func() error { return w.logged("msg=stopping") })
	w.echoes(ends)
	w.echoes(stays)
	w.Must(ends.HangUp())

	w.ends()
	for _, parts := range [][]string{
		{"connection ended", "client=" + stays.LocalAddr().String(), "end=killed"},
		{"msg=stopped", "connections_cut=1"},
	} {
		w.Must(w.logged(parts...))
	}
	if got, err := stays.ReadLine(); err == nil {
		t.Errorf("the client that was cut reads %q", got)
	}
	w.checkGone(before)
}

// TestStopWaitsForTheLast checks that a gateway ends as soon as its last connection has ended.
func TestStopWaitsForTheLast(t *testing.T) {
	t.Parallel()
	w, before := newEcho(t, "1h")
	c := w.dial(lab.VIP4, 7)
	w.echoes(c)
	w.Must(w.Gateway.Signal(unix.SIGTERM))
	w.Until("stopping", func() error { return w.logged("msg=stopping") })
	w.echoes(c)
	w.Must(c.HangUp())
	w.ends()
	w.Must(w.logged("msg=stopped", "connections_cut=0"))
	w.checkGone(before)
}

// TestStartAfterKill checks that a gateway works after a crash and restart, and then stops without leftovers.
func TestStartAfterKill(t *testing.T) {
	t.Parallel()
	w, before := newEcho(t, "1s")
	w.Must(w.Gateway.Host.KillAll()) // also the socket keeper
	if w.footprint() == before {
		t.Error("a killed gateway left nothing: its clients get resets now")
	}
	ctx, cancel := context.WithTimeout(w.Ctx, 100*time.Millisecond)
	defer cancel()
	if _, err := rig.Dial(ctx, w.Lab.Host(client), netip.AddrPortFrom(lab.VIP4, 7)); errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("a new client does not wait for the next daemon: %v", err)
	}
	w.restart("s1 up, s2 up, s1 up, s2 up")
	w.route(clients6, "s1", "s2")
	for _, vip := range []netip.Addr{lab.VIP4, lab.VIP6} {
		c := w.dial(vip, 7)
		w.echoes(c)
		w.Must(c.HangUp())
	}
	w.stop()
	w.checkGone(before)
}
