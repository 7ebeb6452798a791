package e2e

import (
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
)

// newStore creates a stateful service with Redis.
func newStore(t *testing.T) *world {
	t.Helper()
	w := newWorld(t, lab.Options{})
	w.serve(rig.StartRedis)
	w.start(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "6379", Extra: "stateful: true"}}})
	return w
}

func (w *world) dialRedis() *rig.Conn { return w.dial(lab.VIP4, 6379) }

// write starts a client that writes to Redis, with this name in its keys.
func (w *world) write(name string) (*rig.Client, *pipeline) {
	w.Helper()
	r := &pipeline{name: name}
	talk := rig.Talk(w.dialRedis(), r.talk)
	w.Must(talk.Reach(w.Ctx, 10))
	return talk, r
}

// end lets clients end, which must all have succeeded. It returns the longest time that a client has made no progress.
func (w *world) end(clients ...*rig.Client) (longest time.Duration) {
	w.Helper()
	for _, c := range clients {
		c.MayEnd()
	}
	for i, c := range clients {
		if err := c.End(w.Ctx); err != nil {
			w.Fatalf("client %d: %v; the gateway: %s", i, err, w.Gateway.Log())
		}
		longest = max(longest, c.Stall(time.Time{}))
	}
	return longest
}

// crashS1 kills server s1 while a client is connected, and restarts it without data.
func crashS1(w *world, talk *rig.Client) {
	w.Helper()
	w.Must(w.servers["s1"].Kill())
	w.waitStates("s1 stale, s2 up")
	w.Must(talk.Reach(w.Ctx, talk.Value()+20))
	w.waitUnhealthy("s1") // s1 must have become stale earlier
	w.serveOn("s1", rig.StartRedis)
	w.Until("s1 healthy", func() error { return w.healthy("s1") })
}

// healthy returns nil if the health checks of a server (NAME or SERVICE/NAME) succeed.
func (w *world) healthy(name string) error {
	servers, err := w.Gateway.Admin.Servers(w.Ctx)
	if err != nil {
		return err
	}
	for _, s := range servers {
		if s.Healthy && (s.Name == name || s.Service+"/"+s.Name == name) {
			return nil
		}
	}
	return fmt.Errorf("server %s is not healthy", name)
}

// TestStaleSurvivesRestart checks that a stale server remains stale after restarts of the gateway.
func TestStaleSurvivesRestart(t *testing.T) {
	t.Parallel()
	w := newStore(t)
	talk, first := w.write("a")
	crashS1(w, talk)
	w.end(talk)

	w.stop()
	w.restart("s1 stale, s2 up")
	again, second := w.write("b")
	w.end(again)

	w.Must(w.Gateway.Kill())
	w.restart("s1 stale, s2 up")
	last, third := w.write("c")
	if n := w.service("svc").ProtectedConnections; n != 0 {
		t.Errorf("%d connections have two legs, and one server is stale", n)
	}
	w.end(last)

	if got := dump(w, "s1"); got != "" {
		t.Errorf("the stale server was written to: %s", short(got))
	}
	w.Must(sameData(dump(w, "s2"), merge(first, second, third).dump()))
	w.checkNoErrors()
}

// merge combines the data of several pipelines.
func merge(list ...*pipeline) model {
	all := model{}
	for _, r := range list {
		maps.Copy(all, r.model)
	}
	return all
}

// refused runs a command, and checks the gateway's refusal.
func (w *world) refused(words string, args ...string) {
	w.Helper()
	out, err := w.Gateway.Command(w.Ctx, args...)
	if err == nil || !strings.Contains(out, words) {
		w.Errorf("%q: %q (%v), want a refusal with %q", args, out, err, words)
	}
}

// operate runs a command that must succeed.
func (w *world) operate(args ...string) {
	w.Helper()
	if _, err := w.Gateway.Command(w.Ctx, args...); err != nil {
		w.Fatal(err)
	}
}

// copyData copies the data of one host's Redis to another host's.
func (w *world) copyData(from, to string) {
	w.Helper()
	w.direct(from, "CONFIG", "SET", "repl-diskless-sync-delay", "0")
	w.direct(to, "REPLICAOF", w.Lab.Host(from).Addr4().String(), "6379")
	w.Until("the copy", func() error {
		info := w.direct(to, "INFO", "replication")
		if strings.Contains(info, "master_link_status:up") && strings.Contains(info, "master_sync_in_progress:0") {
			return nil
		}
		return fmt.Errorf("it says %s", info)
	})
	w.direct(to, "REPLICAOF", "NO", "ONE")
}

// TestReady brings a stale server back as RECIPES.md describes: freeze, copy, ready. Connections must stay
// open, and no write may reach a server before the copy is complete.
func TestReady(t *testing.T) {
	t.Parallel()
	w := newStore(t)
	talk, before := w.write("before")
	crashS1(w, talk)
	w.refused("it lacks data", "server", "ready", "s1", "--copied")
	w.end(talk)

	w.operate("service", "freeze", "svc")
	during := w.dialRedis()
	w.Must(during.Send("SET during 1"))
	w.copyData("s2", "s1")
	w.operate("server", "ready", "s1", "--copied")
	w.waitStates("s1 up, s2 up")
	if got, err := readReply(during); err == nil {
		t.Errorf("a connection without s1 is answered with %q", got)
	}
	w.Must(w.bothHold(before.model))
	last, after := w.write("after")
	w.end(last)
	w.Must(w.bothHold(merge(before, after)))

	c := w.dialRedis()
	w.set(c, "c")
	w.Must(w.servers["s2"].Kill()) // s1 is in sync again, so it can take over
	w.set(c, "last")
	w.waitStates("s1 up, s2 stale")
}

// newStaleStore creates a service whose server s1 is stale, with a client that only has a leg at s2.
func newStaleStore(t *testing.T) (*world, *rig.Conn) {
	t.Helper()
	w := newStore(t)
	talk, _ := w.write("before")
	crashS1(w, talk)
	w.end(talk)
	c := w.dialRedis()
	w.set(c, "a")
	return w, c
}

// TestReadyBehindASilentClient makes a stale server ready while a client is unreachable, and restarts the
// gateway before and after that. When the client returns, it must get a RST, because the server has no leg
// for it and would miss its writes.
func TestReadyBehindASilentClient(t *testing.T) {
	t.Parallel()
	w, c := newStaleStore(t)

	comeBack, err := w.Lab.Host(client).Isolate()
	w.Must(err)
	w.Must(w.Gateway.Crash())
	w.restart("s1 stale, s2 up")
	w.Until("s1 healthy", func() error { return w.healthy("s1") })
	w.operate("service", "freeze", "svc")
	w.copyData("s2", "s1")
	w.operate("server", "ready", "s1", "--copied")
	w.Must(w.Gateway.Crash())
	w.restart("s1 up, s2 up")
	w.Must(comeBack())
	if err = c.Send("SET a 2"); err == nil {
		var got string
		if got, err = readReply(c); err == nil {
			t.Errorf("the client got %q; s1 has %s, s2 %s", got, w.direct("s1", "GET", "a"), w.direct("s2", "GET", "a"))
		}
	}
	if !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("the client got %v, want a reset", err)
	}
}

// set writes a key to Redis.
func (w *world) set(c *rig.Conn, key string) {
	w.Helper()
	if err := c.Ask("SET "+key+" 1", "+OK"); err != nil {
		w.Fatalf("%v; the gateway: %s", err, w.Gateway.Log())
	}
}

// bothHold returns nil if both servers have exactly these data.
func (w *world) bothHold(m model) error {
	for _, host := range []string{"s1", "s2"} {
		if err := sameData(dump(w, host), m.dump()); err != nil {
			return fmt.Errorf("%s: %w", host, err)
		}
	}
	return nil
}
