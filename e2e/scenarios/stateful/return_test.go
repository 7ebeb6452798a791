package stateful

import (
	"fmt"
	"testing"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

var redisWithSession = rig.Service{Name: "svc", Ports: "6379", Extra: "stateful: true\nprotocol: redis"}

// waitSources waits until the status names these sources for a copy to s1 and to s2.
func waitSources(w *world.World, ofS1, ofS2 string) {
	w.Helper()
	w.Must(w.Gateway.Until(w.Ctx, "the sources", func(st admin.Status) error {
		if st.Servers[0].CopyFrom != ofS1 || st.Servers[1].CopyFrom != ofS2 {
			return fmt.Errorf("the servers are %+v", st.Servers)
		}
		return nil
	}))
}

// TestRestartedPrimaryIsNoSource restarts the primary without data, while only the stale server still has them.
func TestRestartedPrimaryIsNoSource(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(rig.StartRedis)
	w.MustStart(rig.Config{Services: []rig.Service{redisWithSession}})
	w.SetKey(w.DialRedis(), "a")
	w.Operate("server", "maint", "s2", "--yes")
	waitSources(w, "", "s1")

	w.Must(w.Servers["s1"].Kill())
	w.ServeOn("s1", rig.StartRedis)
	w.WaitFinding(status.Unprotected, "s1 is in use, but may have lost data")
	w.Operate("reload")
	w.WaitFinding(status.Unprotected, "s1 is in use, but may have lost data")
	waitSources(w, "", "")
	w.Operate("service", "freeze", "svc")
	w.Refused("may have lost data", "server", "ready", "s2", "--copied", "--from", "s1")
	w.Operate("service", "thaw", "svc")

	w.Operate("server", "promote", "s2", "--yes")
	waitSources(w, "s2", "")
	w.Must(world.AskRedis(w.DialRedis(), "1", "GET", "a"))
}

// TestFreezeLimit leaves freezes behind. A client gets its response only when the limit has ended the freeze.
func TestFreezeLimit(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2", "w1")
	w.Serve(rig.StartRedis)
	w.Must(w.Launch(rig.Config{Voters: []string{"g1", "g2", "w1"}, Services: []rig.Service{redisWithSession}}))
	w.FindActive()
	c := w.DialRedis()
	w.SetKey(c, "first")

	w.Operate("service", "freeze", "svc", "--for", "4s")
	w.Operate("reload")
	w.SetKey(c, "reloaded")

	w.FindActive()
	w.WaitReplicated(c)
	w.Operate("service", "freeze", "svc", "--for", "4s")
	_, err := w.Gateway.Host.PowerOff()
	w.Must(err)
	w.FollowTakeover()
	w.SetKey(c, "taken")
}

// TestDivergedServerReturns copies the data to a diverged server, whose leg has rejected a write as a replica.
func TestDivergedServerReturns(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(rig.StartRedis)
	w.MustStart(rig.Config{Services: []rig.Service{redisWithSession}})
	c := w.DialRedis()
	w.SetKey(c, "a")
	w.RedisCLI("s2", "REPLICAOF", "127.0.0.1", "1")
	w.SetKey(c, "b")
	w.WaitStates("s1 up, s2 diverged")

	printed := w.Command("service freeze svc", true)
	earlier := w.Service("svc").FreezeID
	w.WantOutput(printed, "freeze ID: "+earlier)
	w.Operate("service", "freeze", "svc")
	w.CopyData("s1", "s2")
	w.Refused("another freeze", "service", "thaw", "svc", "--freeze", earlier)
	w.Refused("is not in force", "server", "ready", "s2", "--copied", "--freeze", earlier)
	w.Operate("server", "ready", "s2", "--copied", "--from", "s1", "--freeze", w.Service("svc").FreezeID)

	w.SetKey(c, "c")
	w.Until("protection", func() error { return w.ProtectedBy(c, "s1", "s2") })
	w.Must(w.Servers["s1"].Kill())
	w.Must(world.AskRedis(c, "1", "GET", "b"))
}

// TestFTPServerReturns keeps all sessions open, even a session whose directory no longer exists.
func TestFTPServerReturns(t *testing.T) {
	t.Parallel()
	w, ask := newFTPSession(t)
	w.Operate("server", "maint", "s1")
	askHomeless := logInToFTP(w)
	askHomeless("MKD /up/gone", 257)
	askHomeless("CWD /up/gone", 250)
	askHomeless("RMD /up/gone", 250)
	w.WaitStates("s1 stale, s2 up")

	w.Operate("service", "freeze", "files")
	w.WantOutput(w.Command("server ready s1 --copied --from s2", true), "it is safe to proceed")
	ask("MKD /up/both", 257)
	askHomeless("CWD /up", 250)
	askHomeless("RMD both", 250)
	w.WaitStates("s1 up, s2 up")
}
