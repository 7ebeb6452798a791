package termination

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// inventory returns the footprint of the gateway's host, and its interfaces, filters, processes and pins.
func inventory(w *world.World) string {
	w.Helper()
	h := w.Lab.Host("g1")
	const script = `ip -brief link; tc qdisc; for dev in $(ip -brief link | sed 's/[@ ].*//'); do tc filter show dev $dev ingress; done
		ls -d "$1" "$1"/* 2>/dev/null || true`
	kernel, err := h.Run(w.Ctx, "sh", "-ec", script, "sh", h.File("bpf"))
	w.Must(err)
	pids, err := h.Processes()
	w.Must(err)
	return fmt.Sprintln(w.Footprint(), kernel, "processes:", pids)
}

// cleanUp runs `sttcp cleanup` on the gateway's host.
func cleanUp(w *world.World, runDir, bpfDir string) (string, error) {
	w.Helper()
	program, err := rig.Program()
	w.Must(err)
	return w.Lab.Host("g1").Run(w.Ctx, program, "cleanup", "--run-dir", runDir, "--bpf-dir", bpfDir)
}

// TestCleanupAfterCrash checks that `sttcp cleanup` leaves the host as it was before the gateway's start, with the objects of
// others that resemble the gateway's.
func TestCleanupAfterCrash(t *testing.T) {
	w := prepareWorkerWorld(t, "    notify: {command: [/bin/true]}")
	w.config.Services = append(w.config.Services, rig.Service{Name: "routed", Ports: "7", Extra: "listen: 192.0.2.80"})
	h := w.Lab.Host("g1")
	runDir, bpfDir := h.File("run"), h.File("bpf")
	w.Must(h.IP("address add 192.0.2.7/32 dev lo label lo:sttcp"))
	w.Must(h.IP("rule add priority 173 to 192.0.2.7 lookup 7"))
	bystander, err := h.Start("sleep", exec.Command("sleep", "infinity"))
	w.Must(err)
	w.Must(h.IP("xfrm policy add dst 198.51.100.0/24 dir out action block"))
	before := inventory(w.World)

	w.MustStart(w.config)
	all := w.dialBoth()
	for _, dir := range []string{runDir, h.File("other")} {
		if out, err := cleanUp(w.World, dir, bpfDir); err == nil || !strings.Contains(out+err.Error(), "a gateway runs") {
			t.Fatalf("cleanup beside a running gateway: %q, %v", out, err)
		}
	}
	w.Must(w.Gateway.Crash())
	w.reflect(all...)
	w.Must(os.Remove(w.Gateway.File))
	w.Must(os.WriteFile(fmt.Sprintf("%s/front/%d.sock", runDir, bystander.PID), nil, 0o600)) // a dead worker has had its ID
	decisions, err := os.ReadFile(h.File("state/servers"))
	w.Must(err)

	out, err := cleanUp(w.World, runDir, bpfDir)
	w.Must(err)
	for _, what := range []string{
		"worker", "virtual IP " + lab.VIP4.String(), "rules of services", "IPsec", "nftables", "socket keeper", "data plane on", "pinned", "notify-",
	} {
		if !strings.Contains(out, what) {
			t.Errorf("the output lacks %q:\n%s", what, out)
		}
	}
	w.checkBroken(all...)
	w.Until("the host is as before", func() error { // the child processes need a moment to exit
		if after := inventory(w.World); after != before {
			return fmt.Errorf("before:\n%s\nafter:\n%s", before, after)
		}
		return nil
	})
	if kept, err := os.ReadFile(h.File("state/servers")); string(kept) != string(decisions) {
		t.Errorf("the decisions have changed: %v", err)
	}

	w.Must(os.WriteFile(h.File("state/map_of_somebody"), nil, 0o600))
	for _, dir := range []string{bpfDir, h.File("state")} {
		if out, err := cleanUp(w.World, runDir, dir); err != nil || strings.TrimSpace(out) != "nothing to remove" {
			t.Errorf("another cleanup with --bpf-dir %s: %q, %v", dir, out, err)
		}
	}
	w.MustStart(w.config)
	w.dialBoth()
}
