package resume

import (
	"fmt"
	"strings"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/webapp"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// hugeChunks is the query of a response whose chunks are longer than all buffers, so that a bridge lasts until the client reads on.
const hugeChunks = "chunk=6000000&recut"

// drainIntoBridge drains the server of a download whose client has paused. It returns the drained server and the bridge's.
func (f *fixture) drainIntoBridge(r *fileRequest) (first, second string) {
	f.Helper()
	first = f.download(r)
	f.Operate("server", "drain", first)
	return first, rig.OtherServer(first)
}

// TestRollingRestartDuringBridge drains both servers in turn while the client does not read.
func TestRollingRestartDuringBridge(t *testing.T) {
	t.Parallel()
	v := newFixture(t, "")
	r := &fileRequest{query: hugeChunks}
	first, second := v.drainIntoBridge(r)
	v.killAndRestart(first)
	v.Operate("server", "ready", first)
	v.Operate("reload")
	v.WaitStates("s1 up, s2 up")
	v.Operate("server", "drain", second)
	v.kill(second)
	v.checkResult(r, theFile)
}

// TestDrainWaitsForSourceOfBridge restarts the first server with another version of the response. The second server is then the
// only one that can complete the download, so its drain must wait (R3).
func TestDrainWaitsForSourceOfBridge(t *testing.T) {
	t.Parallel()
	v := newFixture(t, "")
	r := &fileRequest{query: hugeChunks + "&update"}
	first, second := v.drainIntoBridge(r)
	v.Operate("server", "ready", first)
	v.AwaitStatusOf(v.conn, "the bridge's server", func(c status.Connection) bool { return c.Primary == second })
	v.Refused("1 are cut off from it", "server", "maint", second)
	if out, err := v.Gateway.Command(v.Ctx, "server", "drain", second, "--timeout", "2s"); err == nil || !strings.Contains(out, "not safe") {
		t.Errorf("the drain prints %s (%v)", out, err)
	}
	v.waitFailedRepetition(r)
	v.checkResult(r, theFile)
	v.Operate("server", "drain", second)
}

// TestDrainKeepsServerWithLongerBody checks that a working server is not given up for one whose body ends within the client's open
// chunk (R3).
func TestDrainKeepsServerWithLongerBody(t *testing.T) {
	t.Parallel()
	v := newFixture(t, "")
	r := &fileRequest{size: firstPart + 50_000, query: fmt.Sprint("chunk=6000000&stall=1048576&shorten=", firstPart+100)}
	server := v.download(r)
	checkDrainWaits(v.World, server)
	v.waitFailedRepetition(r)
	v.Must(webapp.Release(v.Lab.Dir))
	v.checkResult(r, theFile)
}

// TestResumeWithLittleMemory checks that a response which the status calls protected survives, although the gateway has little
// more memory than its session needs.
func TestResumeWithLittleMemory(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(rig.StartWebApp)
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "80", Extra: world.WebProtocol}}, NodeKeys: "session_memory: 65536"})
	v := &fixture{World: w, conn: w.Dial(lab.VIP4, 80)}
	r := &fileRequest{query: "chunk=1000&recut&stall=1048576"}
	v.kill(v.download(r))
	v.checkResult(r, theFile)
}

// TestOtherChunksBehindTLS checks that the worker's connection to a server is bridged like a client's.
func TestOtherChunksBehindTLS(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(rig.StartWebApp)
	site := w.NewSite("web")
	keys := world.WebProtocol + "\n" + site.Termination()
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "443", Servers: world.PlainServers, Extra: keys}}})
	v := &fixture{World: w, conn: w.Dial(lab.VIP4, 443)}
	w.Must(v.conn.Encrypt(site))
	r := &fileRequest{query: "chunk=5000&recut&stall=1048576"}
	v.kill(v.download(r))
	v.checkResult(r, theFile)
}
