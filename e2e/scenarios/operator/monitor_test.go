package operator

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// TestServersDieInTurn follows the death of both servers in `status --check`. Each gateway must log a death only once, although
// a reload and each decision of the active gateway replace its state machine.
func TestServersDieInTurn(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2")
	w.Serve(world.TestServer(7))
	active, standby := w.StartPair(rig.Service{Name: "svc", Ports: "7", Extra: "legs: 1"})
	const firstDeath = "server=s1 from=up to=down"
	awaitLine := func(line string) {
		w.Until(line, func() error {
			if !strings.Contains(active.Log(), line) || !strings.Contains(standby.Log(), line) {
				return fmt.Errorf("a gateway has not logged %q", line)
			}
			return nil
		})
	}
	w.WantOutput(w.Command("status --check", true), "STTCP OK")

	w.Must(w.Lab.Host("s1").KillAll())
	awaitLine(firstDeath)
	w.WaitStates("s1 down, s2 up")
	w.WantOutput(w.Command("status --check", false), "STTCP WARNING: s1 is down; clients are being served")

	w.Operate("reload")
	w.Must(w.Lab.Host("s2").KillAll())
	awaitLine("server=s2 from=up to=down")
	w.WaitFinding(status.NoHealthyServer, "svc")
	w.WantOutput(w.Command("status --check", false), "STTCP CRITICAL")
	for _, g := range []*rig.Gateway{active, standby} {
		if n := strings.Count(g.Log(), firstDeath); n != 1 {
			t.Errorf("a gateway has logged %d times that s1 is down", n)
		}
	}
}

// TestServersOnGateways runs a server on each gateway's machine. The status must say that only the service with two legs
// would survive the loss of the active gateway, and that must hold.
func TestServersOnGateways(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2")
	w.ServeOn("g1", world.TestServer(7))
	w.ServeOn("g2", world.TestServer(7))
	w.MustStart(rig.Config{Voters: []string{"g1", "g2"}, Services: []rig.Service{
		{Name: "one", Ports: "81", Servers: []string{"g1:7", "g2:7"}, Extra: "legs: 1"},
		{Name: "two", Ports: "7", Servers: []string{"g1:7", "g2:7"}, Extra: "legs: 2"},
	}})
	c := w.Dial(lab.VIP4, 7)
	w.Echoes(c)
	w.WaitReplicated(c)
	w.Must(w.Gateway.Until(w.Ctx, "the protection", func(st admin.Status) error {
		if st.Protection[0].Gateway.Survives != status.SurvivalOneLeg || st.Protection[1].Gateway.Survives != status.SurvivalYes {
			return fmt.Errorf("it is %+v", st.Protection)
		}
		return nil
	}))
	_, err := w.Gateway.Host.PowerOff()
	w.Must(err)
	w.Echoes(c)
}

// TestCheckWithoutRoot runs `status --check` as a user who may not open the admin socket, and at first may not read the configuration.
func TestCheckWithoutRoot(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	config := rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7", Extra: "legs: 1"}}}
	w.MustStart(config)
	h := w.Gateway.Host
	built, err := rig.Program()
	w.Must(err)
	_, err = h.Run(w.Ctx, "install", built, h.File("check")) // the build's directory may be closed to other users
	w.Must(err)
	check := func(args ...string) string {
		command := []string{"--reuid=nobody", "--regid=nogroup", "--clear-groups", h.File("check"), "status", "--check", "-c", w.Gateway.File}
		out, _ := h.Run(w.Ctx, "setpriv", append(command, args...)...) // the output has the state too
		return out
	}
	w.Must(os.Chmod(w.Gateway.File, 0o600))
	w.WantOutput(check(), "STTCP OK: Clients are being served")
	w.WantOutput(check("--socket", h.File("run/admin.sock")), "STTCP UNKNOWN", "--socket HOST:PORT")

	config.Extra = `admin: {metrics: "127.0.0.1:9999"}`
	w.Reload(config)
	w.Must(w.Lab.Host("s1").KillAll())
	w.WaitStates("s1 down, s2 up")
	w.WantOutput(check(), "STTCP UNKNOWN", "127.0.0.1:9780", "--socket HOST:PORT")
	w.WantOutput(check("--socket", "127.0.0.1:9999"), "STTCP WARNING", "s1 is down")
	w.WantOutput(check("--set", "admin.metrics=127.0.0.1:9999"), "STTCP WARNING", "s1 is down")
	w.Must(os.Chmod(w.Gateway.File, 0o644))
	w.WantOutput(check(), "STTCP WARNING", "s1 is down")

	config.Extra = `admin: {metrics: ""}`
	w.Reload(config)
	w.WantOutput(check(), "STTCP UNKNOWN", "admin.metrics, which is turned off")
}
