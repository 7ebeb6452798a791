package stateful

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// waitProtected waits until the first service would survive the loss of a server.
func waitProtected(w *world.World) {
	w.Helper()
	w.Must(w.Gateway.Until(w.Ctx, "protection", func(st admin.Status) error {
		if len(st.Protection) == 0 || st.Protection[0].Server.Survives != status.SurvivalYes {
			return fmt.Errorf("the protection is %+v", st.Protection)
		}
		return nil
	}))
}

// writeAndLeave sets a key, and leaves the servers without a client's connection that could prove anything.
func writeAndLeave(w *world.World, key string) {
	w.Helper()
	c := w.DialRedis()
	w.SetKey(c, key)
	w.Must(c.Close())
	w.WaitNoConnections()
}

// TestRestartBetweenChecks restarts the backup without its data. The server closes idle connections, and no health check fails.
func TestRestartBetweenChecks(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(rig.StartRedis)
	for _, host := range []string{"s1", "s2"} {
		w.RedisCLI(host, "CONFIG", "SET", "timeout", "2")
	}
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "6379", Extra: "stateful: true\nhealth: {interval: 1m}"}}})
	writeAndLeave(w, "a")
	idle := w.Dial(w.Lab.Host("s2").Addr4(), world.RedisPort)
	if line, err := idle.ReadLine(); err == nil { // the server has then closed the gateway's first connection too
		t.Fatalf("the idle connection has got %q", line)
	}
	waitProtected(w)

	w.Must(w.Servers["s2"].Kill())
	w.ServeOn("s2", rig.StartRedis)
	w.WaitStates("s1 up, s2 stale")
	waitSources(w, "", "s1")
}

// TestIdleServersNeedConfirmation stops the gateway, so that nothing proves that the servers have kept their data. A reload is no
// such gap.
func TestIdleServersNeedConfirmation(t *testing.T) {
	t.Parallel()
	w := newStore(t)
	writeAndLeave(w, "a")
	w.Operate("reload")
	writeAndLeave(w, "b")
	waitProtected(w)

	w.StopGateway()
	w.RestartGateway("s1 up, s2 up")
	writeAndLeave(w, "c")
	w.WaitFinding(status.Unverified, "s1 and s2 may have lost data")
	w.Operate("server", "ready", "svc/s2", "--yes")
	w.Operate("server", "maint", "s2", "--yes")
	w.WaitFinding(status.Unprotected, "s1 is in use, but may have lost data")
	waitSources(w, "", "")
	w.Operate("server", "ready", "svc/s1", "--yes")
	waitSources(w, "", "s1")
}

// TestIdlePairIsLeftAlone counts the connections that reach the program of an idle server, for up to a minute. The
// default health check never reaches it.
func TestIdlePairIsLeftAlone(t *testing.T) {
	t.Parallel()
	w := newStore(t)
	connections := func() (n int) {
		_, text, _ := strings.Cut(w.RedisCLI("s1", "INFO", "stats"), "total_connections_received:")
		_, err := fmt.Sscan(text, &n)
		w.Must(err)
		return n
	}
	w.Until("a chain that is complete", func() error {
		if clients := w.RedisCLI("s1", "CLIENT", "LIST"); !regexp.MustCompile(`age=([3-9]|\d\d)`).MatchString(clients) {
			return fmt.Errorf("the server has these clients: %s", clients)
		}
		return nil
	})
	before := connections()
	observation := labtest.Size(3*time.Second, 20*time.Second, time.Minute)
	time.Sleep(observation)
	if n := connections() - before - 1; n != 0 { // one connection is the test's own
		t.Errorf("the gateway has opened %d connections in %s", n, observation)
	}
}

// TestMarkHoldsForMachine makes a server stale for FTP. A second service on the same machines may serve the same files.
func TestMarkHoldsForMachine(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(rig.StartWritableVsftpd)
	w.Serve(rig.StartRedis)
	w.MustStart(rig.Config{Services: []rig.Service{ftpService, {Name: "other", Ports: "6379"}}})
	w.Operate("server", "drain", "files/s1")
	logInToFTP(w)("MKD /up/new", 257)
	w.Until("the mark", func() error {
		c := w.DialRedis()
		defer c.Close()
		w.SetKey(c, "a")
		return w.HasLegs(c, "s2")
	})
}

// TestGatewaysStartInTurn lets one gateway see a missed write while the other is away. Then only the other gateway starts.
func TestGatewaysStartInTurn(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2")
	w.Serve(rig.StartWritableVsftpd)
	knowing, unknowing := w.StartPair(ftpService)
	w.Gateway = unknowing
	w.StopGateway()
	w.Gateway = knowing
	w.Must(os.Mkdir(w.Lab.Host("s2").File("ftp/up/new"), 0o755))
	logInToFTP(w)("MKD /up/new", 257)
	w.WaitStates("s1 up, s2 stale")
	w.StopGateway()

	w.Gateway = unknowing
	w.RestartGateway("s1 up, s2 up")
	w.WaitFinding(status.Unverified, "has not been heard")
	w.Must(knowing.Restart())
	w.WaitStates("s1 up, s2 stale")
	w.Roles()
	waitSources(w, "", "s1")
}

// TestStandbyWasCutOff lets the active gateway see a missed write, and lose power, while the standby has no network.
func TestStandbyWasCutOff(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2")
	w.Serve(rig.StartWritableVsftpd)
	knowing, unknowing := w.StartPair(ftpService)
	reconnect, err := unknowing.Host.Isolate()
	w.Must(err, unknowing.WaitHealth(w.Ctx, "s1", false))
	w.Must(os.Mkdir(w.Lab.Host("s2").File("ftp/up/new"), 0o755))
	logInToFTP(w)("MKD /up/new", 257)
	_, err = knowing.Host.PowerOff()
	w.Must(err, reconnect())

	w.Gateway = unknowing
	w.WaitFinding(status.Unverified, "has not been heard")
	w.Operate("server", "drain", "s1")
	logInToFTP(w)("MKD /up/later", 257)
	w.WaitStates("s1 stale, s2 up")
	waitSources(w, "", "")
}
