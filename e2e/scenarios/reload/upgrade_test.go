package reload

import (
	"errors"
	"fmt"
	"hash/crc32"
	"net/netip"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestUpgradeToOtherLayout upgrades between this build and a later one, which has another layout and further fields.
func TestUpgradeToOtherLayout(t *testing.T) {
	labtest.NeedRoot(t)
	t.Parallel()
	builds := world.UpgradeBuilds(t)
	t.Run("reload", func(t *testing.T) { reloadBetween(t, builds) })
	t.Run("session", func(t *testing.T) { upgradeSession(t, builds) })
	t.Run("downloads", func(t *testing.T) { reloadAmidTaps(t, nil, builds) })
	t.Run("cluster", func(t *testing.T) { upgradeCluster(t, builds) })
}

const statelessPort, statefulPort, drainedPort = 9000, 9001, 9002

// reloadBetween reloads a gateway back and forth between two builds, under checked traffic. No connection may fail or
// lose its backup. At the end the primary is killed, which shows that the proofs have survived too.
func reloadBetween(t *testing.T, builds [2]string) {
	upgrades := labtest.Size(2, 5, 21)
	w := world.New(t, lab.Options{})
	dial := longDialer(w, upgrades/2)
	w.Serve(world.TestServer(statelessPort))
	statelessPrimary := w.Servers["s1"]
	w.Serve(world.TestServer(statefulPort))
	installed := filepath.Join(t.TempDir(), "sttcp")
	w.Must(os.Symlink(builds[0], installed))
	w.MustStart(rig.Config{Program: installed, Services: []rig.Service{
		{Name: "stateless", Ports: fmt.Sprint(statelessPort)},
		{Name: "stateful", Ports: fmt.Sprint(statefulPort), Extra: "stateful: true"},
	}})

	differing := dial(statelessPort)
	w.Must(differing.Ask("@s1 say one\n@s2 say two", "one"))
	var idle []*rig.Conn
	busy := []*rig.Client{rig.Talk(dial(statefulPort), endlessCount)}
	for _, port := range []int{statelessPort, statefulPort} {
		for _, load := range []func(*rig.Conn, *rig.Progress) error{questions, world.Downloads, newConnections(w, port)} {
			busy = append(busy, rig.Talk(dial(port), load))
		}
	}
	// goOn adds idle connections, and waits until each busy one has made progress.
	goOn := func() {
		for i := range 10 {
			c := dial(statelessPort + i%2)
			w.Echoes(c)
			idle = append(idle, c)
		}
		for i, talk := range busy {
			if err := talk.Reach(w.Ctx, talk.Value()+10); err != nil {
				t.Fatalf("client %d: %v; the gateway: %s", i, err, w.Gateway.Log())
			}
		}
	}

	for n := 1; n <= upgrades; n++ {
		goOn()
		w.Upgrade(installed, builds[n%2])
	}
	goOn()
	for _, talk := range busy {
		w.End(talk)
	}
	w.WaitStates("s1 up, s2 up, s1 up, s2 up")
	for _, c := range idle {
		checkProtected(w, c)
	}
	w.CheckNoErrors()

	// A program that dies with an unread request resets its connection. A FIN would count as an orderly end if the
	// program took long to close its listening socket.
	w.Must(statelessPrimary.Stop())
	w.Must(differing.Send("say last"))
	w.Must(w.Lab.Host("s1").KillAll())
	for _, c := range idle {
		w.Echoes(c)
	}
	if err := world.WantLine(differing, "last"); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the client of different responses got no reset, but: %v", err)
	}
}

// upgradeCluster upgrades a cluster to the other build under checked traffic, one node after the other, and back. While the
// gateways have different builds, one hands over, and the other is cut off. So each build continues the other's exact state,
// its records and its decisions. No connection may fail.
func upgradeCluster(t *testing.T, builds [2]string) {
	w := world.New(t, lab.Options{}, "g2", "w1")
	dial := longDialer(w, 6) // for so many reloads
	config := rig.Config{Voters: []string{"g1", "w1", "g2"}, Services: []rig.Service{
		{Name: "stateless", Ports: fmt.Sprint(statelessPort)},
		{Name: "stateful", Ports: fmt.Sprint(statefulPort), Extra: "stateful: true"},
		{Name: "drained", Ports: fmt.Sprint(drainedPort)},
	}}
	for _, port := range []int{statelessPort, statefulPort, drainedPort} {
		w.Serve(world.TestServer(port))
	}
	installed := t.TempDir()
	for _, node := range config.Voters {
		config.Program = filepath.Join(installed, node)
		w.Must(os.Symlink(builds[0], config.Program))
		w.Must(w.Launch(config, node))
	}
	w.Must(w.WaitUp(w.Ctx))
	decided := "up" // the state of s2 in the last service

	var idle []*rig.Conn
	busy := []*rig.Client{rig.Talk(dial(statelessPort), questions), rig.Talk(dial(statefulPort), endlessCount)}
	// goOn waits until the cluster is in sync and has kept its decisions. It adds connections, and sees the busy ones go on.
	goOn := func() {
		w.Helper()
		w.Must(w.WaitActive(w.Ctx))
		w.WaitStates("s1 up, s2 up, s1 up, s2 up, s1 up, s2 " + decided)
		for _, port := range []int{statelessPort, statefulPort} {
			c := dial(port)
			w.Echoes(c)
			w.WaitReplicated(c)
			idle = append(idle, c)
		}
		for _, talk := range busy {
			w.Must(talk.Reach(w.Ctx, talk.Value()+10))
		}
	}
	// decide makes a decision that the standby can learn only from the other build.
	decide := func(command, state string) {
		w.Helper()
		w.Operate("server", command, "drained/s2")
		decided = state
		goOn()
	}
	for _, build := range []string{builds[1], builds[0]} {
		for _, node := range config.Voters {
			goOn()
			program := filepath.Join(installed, node)
			w.Must(errors.Join(os.Remove(program), os.Symlink(build, program)))
			_, err := w.Node(node).Command(w.Ctx, "reload")
			w.Must(err)
			if hasMixedGateways := node == "g1"; hasMixedGateways {
				goOn()
				decide("drain", "drained")
				handOverExactly(w)
				goOn()
				decide("ready", "up")
				cutOffUntilTakeover(w)
			}
		}
	}
	goOn()
	for _, c := range idle {
		w.Echoes(c)
	}
	for _, talk := range busy {
		w.End(talk)
	}
}

// handOverExactly makes the standby active by a switchover, and checks that it has got the exact state of a connection.
func handOverExactly(w *world.World) {
	w.Helper()
	c := w.Dial(lab.VIP4, statelessPort)
	w.Echoes(c)
	w.Cause(rig.Switchover, w.Gateway.Host)
	w.FollowTakeover()
	w.Echoes(c)
	w.Must(c.HangUp())
	client := "client=" + c.LocalAddr().String()
	w.Until("the end", func() error { return w.Logged("connection ended", client) })
	if w.Logged("digests are restarted") == nil {
		w.Errorf("%s has not got the exact state: %s", w.Gateway.Host.Name, w.Gateway.Log())
	}
}

// cutOffUntilTakeover isolates the active gateway until the standby has taken over.
func cutOffUntilTakeover(w *world.World) {
	w.Helper()
	repair := w.Cause(rig.CutOff, w.Gateway.Host)
	w.FollowTakeover()
	repair()
}

// checkProtected checks that the gateway lists a connection as protected.
func checkProtected(w *world.World, c *rig.Conn) {
	w.Helper()
	found, err := w.Gateway.Admin.Connections(w.Ctx, admin.ConnFilter{Client: c.LocalAddr().String()})
	w.Must(err)
	for _, listed := range found.Connections {
		if listed.Address == c.RemoteAddr().String() && listed.Protected {
			return
		}
	}
	w.Errorf("the connection from %v is not protected: %+v", c.LocalAddr(), found)
}

// endlessCount sends requests that the server counts, until the client may end. It must be the only such client.
func endlessCount(c *rig.Conn, p *rig.Progress) error {
	pace := time.NewTicker(2 * time.Millisecond)
	defer pace.Stop()
	var sum uint32
	for ending := p.Ending(10); !ending.Over(); <-pace.C {
		word := fmt.Sprint("request-", p.Value())
		sum = crc32.Update(sum, crc32.IEEETable, []byte(word))
		if err := c.Ask("count "+word, fmt.Sprint(p.Value()+1, " ", sum)); err != nil {
			return err
		}
		p.Add(1)
	}
	return nil
}

// newConnections returns a client that opens, uses and closes one connection after the other, until it may end.
func newConnections(w *world.World, port int) func(*rig.Conn, *rig.Progress) error {
	visit := func() error {
		c, err := rig.Dial(w.Ctx, w.Lab.Host(world.ClientHost), netip.AddrPortFrom(lab.VIP4, uint16(port)))
		if err != nil {
			return err
		}
		defer c.Close()
		if err := errors.Join(c.SetDeadline(time.Now().Add(world.Patience)), c.Ask("say hello", "hello")); err != nil {
			return err
		}
		return c.HangUp()
	}
	return func(_ *rig.Conn, p *rig.Progress) error {
		pace := time.NewTicker(5 * time.Millisecond)
		defer pace.Stop()
		for ending := p.Ending(10); !ending.Over(); <-pace.C {
			if err := visit(); err != nil {
				return fmt.Errorf("new connection %d: %w", p.Value(), err)
			}
			p.Add(1)
		}
		return nil
	}
}

// upgradeSession upgrades a gateway to another build while a connection goes on, so that the former ring buffer has taps
// that no daemon has read. The connection must still get a new leg, and a connection that has ended meanwhile must leave no session.
func upgradeSession(t *testing.T, builds [2]string) {
	w := world.New(t, lab.Options{})
	w.Serve(world.LockedRedis)
	installed := filepath.Join(t.TempDir(), "sttcp")
	w.Must(os.Symlink(builds[0], installed))
	w.MustStart(rig.Config{Program: installed, Services: []rig.Service{{Name: "login", Ports: "6379", Extra: world.LoginKeys}}})
	c := w.LogIn()
	w.Must(errors.Join(w.Gateway.Signal(unix.SIGUSR2), w.Gateway.Wait(w.Ctx)))
	w.Must(world.AskRedis(c, "OK", "CLIENT", "SETNAME", "bob"))
	w.Must(w.LogIn().HangUp())
	w.Must(errors.Join(os.Remove(installed), os.Symlink(builds[1], installed)))
	w.RestartGateway("s1 up, s2 up")
	waitSessions(w, "login", 1)
	w.RestartPrimary(c, func() error { return world.AskRedis(c, "bob", "CLIENT", "GETNAME") })
}

// questions sends requests until the client may end.
func questions(c *rig.Conn, p *rig.Progress) error {
	pace := time.NewTicker(2 * time.Millisecond)
	defer pace.Stop()
	for ending := p.Ending(10); !ending.Over(); <-pace.C {
		word := fmt.Sprintf("question-%d", p.Value())
		if err := c.Ask("say "+word, word); err != nil {
			return err
		}
		p.Add(1)
	}
	return nil
}

// longDialer gives the test the patience of several steps, and returns a function that dials clients which have it too.
func longDialer(w *world.World, steps int) func(port int) *rig.Conn {
	limit := time.Duration(steps) * world.Patience
	w.T = labtest.Limit(w.T.T, limit)
	return func(port int) *rig.Conn {
		c := w.Dial(lab.VIP4, port)
		w.Must(c.SetDeadline(time.Now().Add(limit)))
		return c
	}
}
