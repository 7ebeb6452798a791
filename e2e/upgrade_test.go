package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"sttcp/cmd/admin"
	"sttcp/e2e/lab"
	"sttcp/e2e/lab/labtest"
	"sttcp/e2e/rig"
)

// otherLayout lists the changes of the data plane's source for the other build. They move each field of a connection, change
// the sizes of the structs, and renumber enums.
var otherLayout = []struct{ file, old, new string }{
	{"tc/table.h", "struct entry {", "struct entry { __u8 added[64];"},
	{"tc/table.h", "sizeof(struct entry) <= 896", "sizeof(struct entry) > 896"},
	{"core/conn.h", "struct conn {", "struct conn { __u64 added;"},
	{"core/conn.h", "struct leg {", "struct leg { __u32 added;"},
	{"core/conn.h", "struct client client;\n\tstruct sent sent;", "struct sent sent;\n\tstruct client client;"},
	{"core/conn.h", "\tCONN_OPENING,\n\tCONN_OPEN,", "\tCONN_OPEN,\n\tCONN_OPENING,"},
	{"core/conn.h", "\tLEG_SYN_SENT,", "\tLEG_SYN_SENT = 7,"},
	{"core/conn.h", "CLOSE_FIN, CLOSE_RESET }", "CLOSE_RESET, CLOSE_FIN }"},
	{"tc/table.h", "\tSERVER_DOWN,", "\tSERVER_DOWN = 7,"},
	{"tc/table.h", "struct globals {", "struct globals { __u64 added;"},
	{"tc/table.h", "struct service {", "struct service { __u32 added;"},
}

// furtherFields lists the changes of the Go source for the other build. Each adds a field to something that the gateway stores
// or sends: the decisions, a standby's record, a checkpoint, the votes, the description of the pinned maps, and the
// configuration that a reload passes on.
var furtherFields = []struct{ file, old, new string }{
	{"proxy/servers/decisions.go", "type Decisions struct {", "type Decisions struct { Added int;"},
	{"proxy/servers/memory.go", "type Memory struct {", "type Memory struct { Added int;"},
	{"proxy/datapath/records.go", "var replicatedParts = strings.Fields(`", "var replicatedParts = strings.Fields(`conn.added "},
	{"proxy/protocol/codec/codec.go", "return c.data", "return append(c.data, 7)"},
	{"cluster/lease/voter.go", "type saved struct {", "type saved struct { Added int;"},
	{"proxy/datapath/layout.go", "type layout struct {", "type layout struct { Added int;"},
	{"configs/load.go", "type File struct {", "type File struct { Added int;"},
}

// buildOtherLayout builds the gateway with otherLayout and furtherFields, and returns the program's path. It changes
// no file of the project.
func buildOtherLayout(t *testing.T) string {
	t.Helper()
	run := func(dir string, args ...string) {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "CGO_ENABLED=0")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %v: %s", args, err, out)
		}
	}
	edit := func(from, to, old, new string) {
		t.Helper()
		source, err := os.ReadFile(from)
		labtest.Must(t, err)
		if !strings.Contains(string(source), old) {
			t.Fatalf("%s lacks %q: update the changes for the other build", from, old)
		}
		labtest.Must(t, os.WriteFile(to, []byte(strings.Replace(string(source), old, new, 1)), 0o600))
	}
	dir := t.TempDir()
	labtest.Must(t, os.CopyFS(dir, os.DirFS("../proxy/bpf")))
	for _, change := range otherLayout {
		path := filepath.Join(dir, change.file)
		edit(path, path, change.old, change.new)
	}

	// Run the package's own go:generate lines, with the changed source and another place for their output.
	datapath, err := filepath.Abs("../proxy/datapath")
	labtest.Must(t, err)
	gen, err := os.ReadFile(filepath.Join(datapath, "gen.go"))
	labtest.Must(t, err)
	moved := strings.NewReplacer(
		"/bpf2go ", "/bpf2go -output-dir "+dir+" ", "plane_bpfel.o", dir+"/plane_bpfel.o", "../bpf", dir, "../conn", dir,
	)
	for _, generate := range strings.Split(string(gen), "//go:generate ")[1:] {
		run(datapath, strings.Fields(moved.Replace(generate))...)
	}

	replace := map[string]string{filepath.Join(datapath, "../conn/generated.go"): filepath.Join(dir, "generated.go")}
	for _, name := range []string{"plane_bpfel.go", "plane_bpfel.o"} {
		replace[filepath.Join(datapath, name)] = filepath.Join(dir, name)
	}
	for i, change := range furtherFields {
		path, changed := filepath.Join(datapath, "../..", change.file), filepath.Join(dir, fmt.Sprint(i, ".go"))
		edit(path, changed, change.old, change.new)
		replace[path] = changed
	}
	overlay, err := json.Marshal(struct{ Replace map[string]string }{replace})
	labtest.Must(t, err)
	labtest.Must(t, os.WriteFile(dir+"/overlay.json", overlay, 0o600))
	run(".", "go", "build", "-trimpath", "-overlay", dir+"/overlay.json", "-o", dir+"/sttcp", "sttcp/cmd/sttcp")
	return dir + "/sttcp"
}

// TestUpgradeToOtherLayout upgrades between this build and a later one, which has another layout and further fields.
func TestUpgradeToOtherLayout(t *testing.T) {
	labtest.NeedRoot(t)
	t.Parallel()
	own, err := rig.Program()
	if err != nil {
		t.Fatal(err)
	}
	builds := [2]string{own, buildOtherLayout(t)}
	t.Run("reload", func(t *testing.T) { reloadBetween(t, builds) })
	t.Run("session", func(t *testing.T) { upgradeSession(t, builds) })
	t.Run("cluster", func(t *testing.T) { upgradeCluster(t, builds) })
}

const statelessPort, statefulPort, drainedPort = 9000, 9001, 9002

// reloadBetween reloads a gateway back and forth between two builds, under checked traffic. No connection may fail or
// lose its backup. At the end the primary is killed, which shows that the proofs have survived too.
func reloadBetween(t *testing.T, builds [2]string) {
	upgrades := 2
	if labtest.Full() {
		upgrades = 21
	}
	w := newWorld(t, lab.Options{})
	dial := w.longDialer(upgrades / 2)
	w.serve(testServer(statelessPort))
	statelessPrimary := w.servers["s1"]
	w.serve(testServer(statefulPort))
	installed := filepath.Join(t.TempDir(), "sttcp")
	w.Must(os.Symlink(builds[0], installed))
	w.start(rig.Config{Program: installed, Services: []rig.Service{
		{Name: "stateless", Ports: fmt.Sprint(statelessPort)},
		{Name: "stateful", Ports: fmt.Sprint(statefulPort), Extra: "stateful: true"},
	}})

	differing := dial(statelessPort)
	w.Must(differing.Ask("@s1 say one\n@s2 say two", "one"))
	var idle []*rig.Conn
	busy := []*rig.Client{rig.Talk(dial(statefulPort), endlessCount)}
	for _, port := range []int{statelessPort, statefulPort} {
		for _, load := range []func(*rig.Conn, *rig.Progress) error{questions, downloads, w.newConnections(port)} {
			busy = append(busy, rig.Talk(dial(port), load))
		}
	}
	// goOn adds idle connections, and waits until each busy one has made progress.
	goOn := func() {
		for i := range 10 {
			c := dial(statelessPort + i%2)
			w.echoes(c)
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
		size := w.entrySize()
		w.Must(errors.Join(os.Remove(installed), os.Symlink(builds[n%2], installed)))
		w.operate("reload")
		if w.entrySize() == size {
			t.Fatalf("an entry still has %d bytes after upgrade %d", size, n)
		}
	}
	goOn()
	for _, talk := range busy {
		w.end(talk)
	}
	w.waitStates("s1 up, s2 up, s1 up, s2 up")
	for _, c := range idle {
		w.checkProtected(c)
	}
	w.checkNoErrors()

	// A program that dies with an unread request resets its connection. A FIN would count as an orderly end if the
	// program took long to close its listening socket.
	w.Must(statelessPrimary.Stop())
	w.Must(differing.Send("say last"))
	w.Must(w.Lab.Host("s1").KillAll())
	for _, c := range idle {
		w.echoes(c)
	}
	if err := wantLine(differing, "last"); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the client of different responses got no reset, but: %v", err)
	}
	if w.logged("digests=restarted") == nil {
		t.Error("the log says that digests began anew")
	}
}

// upgradeCluster upgrades a cluster to the other build under checked traffic, one node after the other, and back. While the
// gateways have different builds, one hands over, and the other is cut off. So each build continues the other's exact state,
// its records and its decisions. No connection may fail.
func upgradeCluster(t *testing.T, builds [2]string) {
	w := newWorld(t, lab.Options{}, "g2", "w1")
	dial := w.longDialer(6) // for so many reloads
	config := rig.Config{Voters: []string{"g1", "w1", "g2"}, Services: []rig.Service{
		{Name: "stateless", Ports: fmt.Sprint(statelessPort)},
		{Name: "stateful", Ports: fmt.Sprint(statefulPort), Extra: "stateful: true"},
		{Name: "drained", Ports: fmt.Sprint(drainedPort)},
	}}
	for _, port := range []int{statelessPort, statefulPort, drainedPort} {
		w.serve(testServer(port))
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
		w.waitStates("s1 up, s2 up, s1 up, s2 up, s1 up, s2 " + decided)
		for _, port := range []int{statelessPort, statefulPort} {
			c := dial(port)
			w.echoes(c)
			w.waitReplicated(c)
			idle = append(idle, c)
		}
		for _, talk := range busy {
			w.Must(talk.Reach(w.Ctx, talk.Value()+10))
		}
	}
	// decide makes a decision that the standby can learn only from the other build.
	decide := func(command, state string) {
		w.Helper()
		w.operate("server", command, "drained/s2")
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
				w.handOverExactly()
				goOn()
				decide("ready", "up")
				w.cutOffUntilTakeover()
			}
		}
	}
	goOn()
	for _, c := range idle {
		w.echoes(c)
	}
	for _, talk := range busy {
		w.end(talk)
	}
}

// handOverExactly makes the standby active by a switchover, and checks that it has got the exact state of a connection.
func (w *world) handOverExactly() {
	w.Helper()
	c := w.dial(lab.VIP4, statelessPort)
	w.echoes(c)
	w.cause(rig.Switchover, w.Gateway.Host)
	w.followTakeover()
	w.echoes(c)
	w.Must(c.HangUp())
	client := "client=" + c.LocalAddr().String()
	w.Until("the end", func() error { return w.logged("connection ended", client) })
	if w.logged(client, "digests=restarted") == nil {
		w.Errorf("%s has not got the exact state: %s", w.Gateway.Host.Name, w.Gateway.Log())
	}
}

// cutOffUntilTakeover isolates the active gateway until the standby has taken over.
func (w *world) cutOffUntilTakeover() {
	w.Helper()
	repair := w.cause(rig.CutOff, w.Gateway.Host)
	w.followTakeover()
	repair()
}

// followTakeover waits until the standby is active, and makes it w.Gateway.
func (w *world) followTakeover() {
	w.Helper()
	w.Gateway = w.Standby()
	w.Must(w.Gateway.Until(w.Ctx, "a takeover", isActive(w.Gateway.Host.Name)))
}

// entrySize returns the size of an entry in the gateway's pinned connection table, in bytes.
func (w *world) entrySize() uint32 {
	w.Helper()
	table, err := w.Gateway.Table(w.Ctx)
	w.Must(err)
	defer table.Close()
	return table.ValueSize()
}

// checkProtected checks that the gateway lists a connection as protected.
func (w *world) checkProtected(c *rig.Conn) {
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
func (w *world) newConnections(port int) func(*rig.Conn, *rig.Progress) error {
	visit := func() error {
		c, err := rig.Dial(w.Ctx, w.Lab.Host(client), netip.AddrPortFrom(lab.VIP4, uint16(port)))
		if err != nil {
			return err
		}
		defer c.Close()
		if err := errors.Join(c.SetDeadline(time.Now().Add(patience)), c.Ask("say hello", "hello")); err != nil {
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
