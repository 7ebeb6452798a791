package world

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	nodeevents "sttcp/cmd/admin/events"
	"sttcp/e2e/harness/rig"
)

// Reload gives the gateway another configuration, with `sttcp reload`.
func (w *World) Reload(c rig.Config) {
	w.Helper()
	w.Must(w.Gateway.Configure(c))
	w.Operate("reload")
}

// RestartGateway restarts the gateway, and waits for the servers' states, such as "s1 stale, s2 up".
func (w *World) RestartGateway(states string) {
	w.Helper()
	w.Must(w.Gateway.Restart())
	w.WaitStates(states)
}

// Logged returns nil if a line of the gateway's log contains all parts.
func (w *World) Logged(parts ...string) error {
	for line := range strings.Lines(w.Gateway.Log()) {
		if HasAll(line, parts) {
			return nil
		}
	}
	return fmt.Errorf("no line of the gateway's log has %q", parts)
}

// HasAll reports whether a text contains all parts.
func HasAll(line string, parts []string) bool {
	for _, p := range parts {
		if !strings.Contains(line, p) {
			return false
		}
	}
	return true
}

// CheckNoErrors checks that the gateway's log has no errors, except for those that contain one of the words.
func (w *World) CheckNoErrors(but ...string) {
	w.Helper()
	for line := range strings.Lines(w.Gateway.Log()) {
		expected := slices.ContainsFunc(but, func(words string) bool { return strings.Contains(line, words) })
		if strings.Contains(line, "level=ERROR") && !expected {
			w.Errorf("the gateway logged: %s", line)
		}
	}
}

// StopGateway stops the gateway and checks that it ends cleanly.
func (w *World) StopGateway() {
	w.Helper()
	w.Must(w.Gateway.Signal(unix.SIGTERM))
	w.WaitExit()
}

// Events returns the gateway's events of a kind.
func (w *World) Events(kind nodeevents.Kind) []nodeevents.Event {
	w.Helper()
	page, err := w.Gateway.Admin.Events(w.Ctx, nodeevents.Cursor{})
	w.Must(err)
	return slices.DeleteFunc(page.Events, func(e nodeevents.Event) bool { return e.Kind != kind })
}

// WaitEvent waits for an event of a kind with some attributes, each as KEY:VALUE.
func (w *World) WaitEvent(kind nodeevents.Kind, attrs ...string) {
	w.Helper()
	w.Until(fmt.Sprint("an event ", kind, attrs), func() error {
		all := w.Events(kind)
		if !slices.ContainsFunc(all, func(e nodeevents.Event) bool { return HasAll(fmt.Sprint(e.Attrs), attrs) }) {
			return fmt.Errorf("there are only %+v", all)
		}
		return nil
	})
}

// Command runs `sttcp COMMAND`, and returns its output. The test fails if the command's success does not match succeeds.
func (w *World) Command(command string, succeeds bool) string {
	w.Helper()
	out, err := w.Gateway.Command(w.Ctx, strings.Fields(command)...)
	if (err == nil) != succeeds {
		w.Fatalf("sttcp %s: want success %v, got %v:\n%s", command, succeeds, err, out)
	}
	return out
}

// WantOutput checks that a line of a command's output has all parts.
func (w *World) WantOutput(out string, parts ...string) {
	w.Helper()
	if !slices.ContainsFunc(strings.Split(out, "\n"), func(line string) bool { return HasAll(line, parts) }) {
		w.Errorf("no line has %q in:\n%s", parts, out)
	}
}

// Refused runs a command, and checks the gateway's refusal.
func (w *World) Refused(words string, args ...string) {
	w.Helper()
	out, err := w.Gateway.Command(w.Ctx, args...)
	if err == nil || !strings.Contains(out, words) {
		w.Errorf("%q: %q (%v), want a refusal with %q", args, out, err, words)
	}
}

// Operate runs a command that must succeed.
func (w *World) Operate(args ...string) {
	w.Helper()
	if _, err := w.Gateway.Command(w.Ctx, args...); err != nil {
		w.Fatal(err)
	}
}

// Footprint returns what a gateway adds to its host: nftables rules, routes and addresses.
func (w *World) Footprint() string {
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

// CheckGone checks that a stopped gateway has left nothing on its host.
func (w *World) CheckGone(before string) {
	w.Helper()
	if after := w.Footprint(); after != before {
		w.Errorf("left behind; before:\n%s\nafter:\n%s", before, after)
	}
}

// WaitExit waits for the gateway's clean end. If it hangs, its goroutine stacks are printed.
func (w *World) WaitExit() {
	w.Helper()
	ctx, cancel := context.WithTimeout(w.Ctx, Patience/2)
	defer cancel()
	if err := w.Gateway.Wait(ctx); err != nil {
		_ = w.Gateway.Signal(unix.SIGQUIT)
		_ = w.Gateway.Wait(w.Ctx)
		w.Fatalf("the end of the gateway: %v; its log: %s", err, w.Gateway.Log())
	}
}
