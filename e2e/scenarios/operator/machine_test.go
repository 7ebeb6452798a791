package operator

import (
	"encoding/json"
	"strings"
	"testing"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// jsonResult is the output of a command about a server with --json.
type jsonResult struct {
	OK    bool   `json:"ok"`
	Error string `json:"error"`
	admin.OperationResult
}

// runWithJSON runs a command with --json, and returns the object that it prints first.
func runWithJSON(w *world.World, command string, succeeds bool) (result jsonResult) {
	w.Helper()
	out := w.Command(command+" --json", succeeds)
	if err := json.NewDecoder(strings.NewReader(out)).Decode(&result); err != nil || result.OK != succeeds {
		w.Fatalf("%s: %v:\n%s", command, err, out)
	}
	return result
}

// wantStatesOfS1 checks the states that s1 has in its services.
func wantStatesOfS1(w *world.World, g *rig.Gateway, want string) {
	w.Helper()
	st, err := g.Admin.Status(w.Ctx)
	w.Must(err)
	var states []string
	for _, s := range st.Servers {
		if s.Name == "s1" {
			states = append(states, string(s.State))
		}
	}
	if got := strings.Join(states, ", "); got != want {
		w.Errorf("on %s, s1 is %s, want %s", g.Host.Name, got, want)
	}
}

// TestOneCommandForAMachine takes a server out of services with different lists of servers, from the standby.
func TestOneCommandForAMachine(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2", "s3")
	for _, host := range []string{"s1", "s2", "s3"} {
		w.ServeOn(host, world.TestServer(7))
	}
	w.Must(w.Launch(rig.Config{Voters: []string{"g1", "g2"}, Timing: world.UsualTiming(), Services: []rig.Service{
		{Name: "pair", Ports: "7"},
		{Name: "single", Ports: "8", Servers: []string{"s1:7", "s3:7"}, Extra: "legs: 1", ServerKeys: map[string]string{"s3": "backup: true"}},
	}}))
	active, standby := w.Roles()
	mirrored, bound := w.Dial(lab.VIP4, 7), w.Dial(lab.VIP4, 8)
	w.Echoes(mirrored)
	w.Echoes(bound)
	w.Gateway = standby

	// Only one of the services would lose a connection, and so refuses.
	if refusal := runWithJSON(w, "server maint s1", false); !strings.Contains(refusal.Error, "--yes") {
		t.Errorf("the refusal is %q", refusal.Error)
	}
	wantStatesOfS1(w, active, "up, up")

	if late := runWithJSON(w, "server drain s1 --timeout 300ms", false); !late.Unfinished || len(late.Remaining) != 1 {
		t.Errorf("a connection needs s1, but the result is %+v", late.Outcome)
	}
	w.Echoes(bound)
	w.Must(bound.Close())
	if done := runWithJSON(w, "server drain s1 --timeout 30s", true); len(done.Servers) != 2 || len(done.Remaining) > 0 {
		t.Errorf("the result is %+v", done)
	}
	wantStatesOfS1(w, active, "drained, drained")
	w.Echoes(mirrored)

	w.WantOutput(w.Command("server ready s1", true), "s1", "single", "is up")
	wantStatesOfS1(w, active, "up, up")

	w.Command("switchover front4", false) // it would pull the virtual IP onto a gateway that its operator may want to stop
	runWithJSON(w, "switchover front4 --to "+standby.Host.Name, true)
	w.Must(standby.Until(w.Ctx, "the switchover", world.IsActive(standby.Host.Name)))
	w.Echoes(mirrored)
	runWithJSON(w, "check", true)
}
