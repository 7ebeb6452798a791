package operator

import (
	"fmt"
	"io"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// tracer is a running `sttcp trace`.
type tracer struct {
	*lab.Process
	w *world.World
}

func startTrace(w *world.World, g *rig.Gateway, name string, args ...string) tracer {
	w.Helper()
	program, err := rig.Program()
	w.Must(err)
	p, err := g.Host.Start(name, exec.Command(program, append([]string{"trace", "-c", g.File}, args...)...))
	w.Must(err)
	tr := tracer{p, w}
	tr.await("tracing")
	return tr
}

func (tr tracer) await(phrases ...string) {
	tr.w.Helper()
	tr.w.Must(lab.Until(tr.w.Ctx, "the timeline", func() error {
		if !world.HasAll(tr.Log(), phrases) {
			return fmt.Errorf("it lacks some of %q", phrases)
		}
		return nil
	}))
}

// end stops the trace, which must have none of some phrases.
func (tr tracer) end(absent ...string) {
	tr.w.Helper()
	tr.w.Must(tr.Signal(unix.SIGINT))
	tr.w.Must(tr.Wait(tr.w.Ctx))
	tr.w.Log(tr.Log())
	for _, phrase := range absent {
		if strings.Contains(tr.Log(), phrase) {
			tr.w.Errorf("the timeline has %q", phrase)
		}
	}
}

// TestTrace causes one incident after the other. Each timeline must show its own incident, and not the other incidents.
func TestTrace(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Lab.TracesAll = false // as outside the lab
	w.Serve(world.TestServer(9000))
	config := rig.Config{Services: []rig.Service{{Name: "echo", Ports: "9000", Extra: "health: {interval: 1s, timeout: 10s}\nlag: {limit: 60s}"}}}
	w.MustStart(config)
	w.Refused("unknown service", "trace", "--service", "nothing")
	w.Refused("unknown server", "trace", "--server", "echo/s9")
	other := w.Dial(lab.VIP4, 9000)
	follow := func(name string) (*rig.Conn, tracer) {
		c := w.Dial(lab.VIP4, 9000)
		tr := startTrace(w, w.Gateway, name, "--client", c.LocalAddr().String())
		w.Echoes(other)
		return c, tr
	}

	c, tr := follow("hung-backup")
	w.Refused("another trace is running", "trace")
	w.Reload(config)
	w.Must(c.Ask("@s2 end hang\nsay hello", "hello"))
	tr.await("still waiting", "for s2 to send what the other server has sent")
	tr.end(other.LocalAddr().String(), "differ", "window", "failover")

	c, tr = follow("slow-client")
	w.Must(c.Send("send 20000000 0s 1"))
	tr.await("for the client to read")
	tr.end("differ", "has failed")

	c, tr = follow("lossy-path")
	repair, err := w.Lab.Host(world.ClientHost).DropArriving("tcp sport 9000")
	w.Must(err)
	w.Must(c.Send("send 1000 0s 1"))
	tr.await("s1 retransmits", "for the client to acknowledge")
	w.Must(repair())
	_, err = io.CopyN(io.Discard, c.Reader, 1000)
	w.Must(err)
	tr.end("differ", "window", "has failed")

	c, tr = follow("difference")
	w.Must(c.Ask("@s1 say one\n@s2 say two", "one"))
	tr.await("the responses differ")
	tr.end("window", "takeover")

	file := w.Gateway.Host.File("saved")
	tr = startTrace(w, w.Gateway, "killed", "--service", "echo", "--server", "s1", "--client", world.Clients4, "--save", file)
	c = w.Dial(lab.VIP4, 9000)
	w.Echoes(c)
	w.Cause(rig.Killed, w.Lab.Host("s1"))
	w.Echoes(c)
	story := []string{c.LocalAddr().String() + " to echo", "the client connects", "s1 closes (FIN)", "s1 has failed", "failover: s2"}
	tr.await(story...)
	tr.end("takeover")
	printed := w.Command("trace --packets --read "+file, true)
	for _, phrase := range append(story, "from the client: [S]") {
		w.WantOutput(printed, phrase)
	}

	tr = startTrace(w, w.Gateway, "no-server")
	w.Operate("server", "maint", "s1", "--yes")
	w.Operate("server", "maint", "s2", "--yes")
	if _, err := w.Lab.Host(world.ClientHost).Dial(w.Ctx, "tcp", c.RemoteAddr().String()); err == nil {
		t.Error("a client has connected without a server")
	}
	tr.await("dropped a packet: no_server")
	tr.end()
}

func TestTraceOfTakeover(t *testing.T) {
	t.Parallel()
	w := world.NewDuo(t, false)
	w.FindActive()
	c := w.Dial(lab.VIP4, world.EchoPort)
	w.Echoes(c)
	w.WaitReplicated(c)
	tr := startTrace(w, w.Standby(), "takeover", "--client", c.LocalAddr().String())
	w.Cause(rig.PoweredOff, w.Gateway.Host)
	w.FollowTakeover()
	w.Echoes(c)
	tr.await("takeover: this gateway")
	tr.end()
}
