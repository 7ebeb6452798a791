package stateful

import (
	"errors"
	"fmt"
	"maps"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// newStore creates a stateful service with Redis.
func newStore(t *testing.T) *world.World {
	t.Helper()
	w := world.New(t, lab.Options{})
	w.Serve(rig.StartRedis)
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "6379", Extra: "stateful: true"}}})
	return w
}

// startWriter starts a client that writes to Redis, with this name in its keys.
func startWriter(w *world.World, name string) (*rig.Client, *world.Pipeline) {
	w.Helper()
	r := &world.Pipeline{Name: name}
	talk := rig.Talk(w.DialRedis(), r.Talk)
	w.Must(talk.Reach(w.Ctx, 10))
	return talk, r
}

// crashS1 kills server s1 while a client is connected, and restarts it without data.
func crashS1(w *world.World, talk *rig.Client) {
	w.Helper()
	w.Must(w.Servers["s1"].Kill())
	w.WaitStates("s1 stale, s2 up")
	w.Must(talk.Reach(w.Ctx, talk.Value()+20))
	w.WaitUnhealthy("s1") // s1 must have become stale earlier
	w.ServeOn("s1", rig.StartRedis)
	w.Until("s1 healthy", func() error { return w.Healthy("s1") })
}

// TestStaleSurvivesRestart checks that a stale server remains stale after restarts of the gateway.
func TestStaleSurvivesRestart(t *testing.T) {
	t.Parallel()
	w := newStore(t)
	talk, first := startWriter(w, "a")
	crashS1(w, talk)
	w.End(talk)

	w.StopGateway()
	w.RestartGateway("s1 stale, s2 up")
	again, second := startWriter(w, "b")
	w.End(again)

	w.Must(w.Gateway.Kill())
	w.RestartGateway("s1 stale, s2 up")
	last, third := startWriter(w, "c")
	if n := w.Service("svc").ProtectedConnections; n != 0 {
		t.Errorf("%d connections have two legs, and one server is stale", n)
	}
	w.End(last)

	if got := world.DumpRedis(w, "s1"); got != "" {
		t.Errorf("the stale server was written to: %s", world.Abridge(got))
	}
	w.Must(world.SameData(world.DumpRedis(w, "s2"), merge(first, second, third).DumpRedis()))
	w.CheckNoErrors()
}

// merge combines the data of several pipelines.
func merge(list ...*world.Pipeline) world.RedisModel {
	all := world.RedisModel{}
	for _, r := range list {
		maps.Copy(all, r.Model)
	}
	return all
}

// TestReady brings a stale server back as docs/DATA.md describes: freeze, copy, ready. Connections must stay
// open, and no write may reach a server before the copy is complete.
func TestReady(t *testing.T) {
	t.Parallel()
	w := newStore(t)
	talk, before := startWriter(w, "before")
	crashS1(w, talk)
	w.Refused("it lacks data", "server", "ready", "s1", "--copied")
	w.End(talk)

	w.Operate("service", "freeze", "svc")
	during := w.DialRedis()
	w.Must(during.Send("SET during 1"))
	w.CopyData("s2", "s1")
	w.Operate("server", "ready", "s1", "--copied")
	w.WaitStates("s1 up, s2 up")
	if got, err := world.ReadReply(during); err == nil {
		t.Errorf("a connection without s1 is answered with %q", got)
	}
	w.Must(bothHold(w, before.Model))
	last, after := startWriter(w, "after")
	w.End(last)
	w.Must(bothHold(w, merge(before, after)))

	c := w.DialRedis()
	w.SetKey(c, "c")
	w.Must(w.Servers["s2"].Kill()) // s1 is in sync again, so it can take over
	w.SetKey(c, "last")
	w.WaitStates("s1 up, s2 stale")
}

// newStaleStore creates a service whose server s1 is stale, with a client that only has a leg at s2.
func newStaleStore(t *testing.T) (*world.World, *rig.Conn) {
	t.Helper()
	w := newStore(t)
	talk, _ := startWriter(w, "before")
	crashS1(w, talk)
	w.End(talk)
	c := w.DialRedis()
	w.SetKey(c, "a")
	return w, c
}

// TestReadyBehindASilentClient makes a stale server ready while a client is unreachable, and restarts the
// gateway before and after that. When the client returns, it must get a RST, because the server has no leg
// for it and would miss its writes.
func TestReadyBehindASilentClient(t *testing.T) {
	t.Parallel()
	w, c := newStaleStore(t)

	comeBack, err := w.Lab.Host(world.ClientHost).Isolate()
	w.Must(err)
	w.Must(w.Gateway.Crash())
	w.RestartGateway("s1 stale, s2 up")
	w.Until("s1 healthy", func() error { return w.Healthy("s1") })
	w.Operate("service", "freeze", "svc")
	w.CopyData("s2", "s1")
	w.Operate("server", "ready", "s1", "--copied")
	w.Must(w.Gateway.Crash())
	w.RestartGateway("s1 up, s2 up")
	w.Must(comeBack())
	if err = c.Send("SET a 2"); err == nil {
		var got string
		if got, err = world.ReadReply(c); err == nil {
			t.Errorf("the client got %q; s1 has %s, s2 %s", got, w.RedisCLI("s1", "GET", "a"), w.RedisCLI("s2", "GET", "a"))
		}
	}
	if !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("the client got %v, want a reset", err)
	}
}

// bothHold returns nil if both servers have exactly these data.
func bothHold(w *world.World, m world.RedisModel) error {
	for _, host := range []string{"s1", "s2"} {
		if err := world.SameData(world.DumpRedis(w, host), m.DumpRedis()); err != nil {
			return fmt.Errorf("%s: %w", host, err)
		}
	}
	return nil
}

// TestTLSStateful kills the primary of a stateful Redis under a writing client. The other server must have all writes.
func TestTLSStateful(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	site := w.NewSite("site")
	w.Serve(rig.StartRedis)
	keys := "protocol: redis\n" + world.Stateful + "\n" + site.Termination()
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: fmt.Sprint(world.RedisPort), Extra: keys}}})
	writer := &world.Pipeline{Name: "a"}
	talk := rig.Talk(w.DialTLS(site, lab.VIP4, world.RedisPort), writer.Talk)
	w.Must(talk.Reach(w.Ctx, 10))
	w.Must(w.Servers["s1"].Kill())
	w.WaitStates("s1 stale, s2 up")
	w.GoesOn(talk)
	w.End(talk)
	w.Must(writer.Check(w, "s2"))
}
