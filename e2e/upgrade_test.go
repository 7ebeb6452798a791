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
	"sttcp/e2e/rig"
)

// otherLayout lists the changes of the plane's source for the other build. They move each field of a connection, change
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

// buildOtherLayout builds the gateway with otherLayout, and returns the program's path. It changes no file of the project.
func buildOtherLayout(t *testing.T) string {
	t.Helper()
	no := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	run := func(dir string, args ...string) {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "CGO_ENABLED=0")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %v: %s", args, err, out)
		}
	}
	dir := t.TempDir()
	no(os.CopyFS(dir, os.DirFS("../proxy/bpf")))
	for _, change := range otherLayout {
		path := filepath.Join(dir, change.file)
		source, err := os.ReadFile(path)
		no(err)
		if !strings.Contains(string(source), change.old) {
			t.Fatalf("%s lacks %q: update otherLayout", change.file, change.old)
		}
		no(os.WriteFile(path, []byte(strings.Replace(string(source), change.old, change.new, 1)), 0o600))
	}

	// Run the package's own go:generate lines, with the changed source and another place for their output.
	datapath, err := filepath.Abs("../proxy/datapath")
	no(err)
	gen, err := os.ReadFile(filepath.Join(datapath, "gen.go"))
	no(err)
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
	overlay, err := json.Marshal(struct{ Replace map[string]string }{replace})
	no(err)
	no(os.WriteFile(dir+"/overlay.json", overlay, 0o600))
	run(".", "go", "build", "-trimpath", "-overlay", dir+"/overlay.json", "-o", dir+"/sttcp", "sttcp/cmd/sttcp")
	return dir + "/sttcp"
}

// TestUpgradeToOtherLayout upgrades between this build and one whose connection table has another layout.
func TestUpgradeToOtherLayout(t *testing.T) {
	t.Parallel()
	own, err := rig.Program()
	if err != nil {
		t.Fatal(err)
	}
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	builds := [2]string{own, buildOtherLayout(t)}
	t.Run("reload", func(t *testing.T) { reloadBetween(t, builds) })
	t.Run("session", func(t *testing.T) { upgradeSession(t, builds) })
	t.Run("cluster", func(t *testing.T) { moveBetween(t, builds) })
}

const statelessPort, statefulPort = 9000, 9001

// reloadBetween reloads a gateway back and forth between two builds, under checked traffic. No connection may fail or
// lose its backup. At the end the primary is killed, which shows that the proofs have survived too.
func reloadBetween(t *testing.T, builds [2]string) {
	w := newWorld(t, lab.Options{})
	w.serve(testServer(statelessPort))
	statelessPrimary := w.servers["s1"]
	w.serve(testServer(statefulPort))
	installed := filepath.Join(t.TempDir(), "sttcp")
	w.Must(os.Symlink(builds[0], installed))
	w.start(rig.Config{Program: installed, Services: []rig.Service{
		{Name: "stateless", Ports: fmt.Sprint(statelessPort)},
		{Name: "stateful", Ports: fmt.Sprint(statefulPort), Extra: "stateful: true"},
	}})

	differing := w.dial(lab.VIP4, statelessPort)
	w.Must(differing.Ask("@s1 say one\n@s2 say two", "one"))
	var idle []*rig.Conn
	busy := []*talk{begin(w.dial(lab.VIP4, statefulPort), endlessCount)}
	for _, port := range []int{statelessPort, statefulPort} {
		for _, load := range []func(*rig.Conn, *progress) error{questions, downloads, w.newConnections(port)} {
			busy = append(busy, begin(w.dial(lab.VIP4, port), load))
		}
	}
	// goOn adds idle connections, and waits until each busy one has made progress.
	goOn := func() {
		for i := range 10 {
			c := w.dial(lab.VIP4, statelessPort+i%2)
			w.echoes(c)
			idle = append(idle, c)
		}
		for i, talk := range busy {
			if err := talk.reach(w.Ctx, talk.value()+10); err != nil {
				t.Fatalf("client %d: %v; the gateway: %s", i, err, w.Gateway.Log())
			}
		}
	}

	upgrades := 2
	if full() {
		upgrades = 21
	}
	for n := 1; n <= upgrades; n++ {
		goOn()
		size := w.entrySize()
		w.Must(errors.Join(os.Remove(installed), os.Symlink(builds[n%2], installed)))
		w.order("reload")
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
		t.Errorf("the client of different answers got no reset, but: %v", err)
	}
	if w.logged("digests=restarted") == nil {
		t.Error("the log says that digests began anew")
	}
}

// moveBetween runs a cluster in the middle of a rolling upgrade: each gateway has another build. The virtual IP moves
// there and back by handovers, which carry the exact state. Then the active gateway is cut off.
func moveBetween(t *testing.T, builds [2]string) {
	d := newWorld(t, lab.Options{}, "g2")
	d.serve(testServer(statelessPort))
	nodes := []string{"g1", "g2"}
	for i, name := range nodes {
		services := []rig.Service{{Name: "stateless", Ports: fmt.Sprint(statelessPort)}}
		d.Must(d.Launch(rig.Config{Program: builds[i], Voters: nodes, Services: services}, name))
	}
	d.Must(d.WaitActive(d.Ctx))
	d.waitStates("s1 up, s2 up")
	idle, busy := d.dial(lab.VIP4, statelessPort), begin(d.dial(lab.VIP4, statelessPort), questions)
	d.echoes(idle)
	follow := func() {
		d.Gateway = d.Standby()
		d.Must(d.Gateway.Until(d.Ctx, "a takeover", isActive(d.Gateway.Host.Name)))
		d.Must(busy.reach(d.Ctx, busy.value()+10))
	}
	for range 2 {
		brief := d.dial(lab.VIP4, statelessPort)
		d.echoes(brief)
		_, err := d.switchover()
		d.Must(err)
		follow()
		d.echoes(brief)
		d.Must(hangUp(brief))
		d.Until("the end", func() error { return d.logged("connection ended", "client="+brief.LocalAddr().String()) })
		if d.logged("digests=restarted") == nil {
			t.Errorf("%s has not got the exact state: %s", d.Gateway.Host.Name, d.Gateway.Log())
		}
		d.Must(d.WaitActive(d.Ctx))
	}
	_, err := d.Gateway.Host.Isolate()
	d.Must(err)
	follow()
	d.echoes(idle)
	d.end(busy)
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
func endlessCount(c *rig.Conn, p *progress) error {
	pace := time.NewTicker(2 * time.Millisecond)
	defer pace.Stop()
	var sum uint32
	for ending := p.ending(10); !ending.over(); <-pace.C {
		word := fmt.Sprint("request-", p.value())
		sum = crc32.Update(sum, crc32.IEEETable, []byte(word))
		if err := c.Ask("count "+word, fmt.Sprint(p.value()+1, " ", sum)); err != nil {
			return err
		}
		p.add(1)
	}
	return nil
}

// newConnections returns a client that opens, uses and closes one connection after the other, until it may end.
func (w *world) newConnections(port int) func(*rig.Conn, *progress) error {
	visit := func() error {
		c, err := rig.Dial(w.Ctx, w.Lab.Host(client), netip.AddrPortFrom(lab.VIP4, uint16(port)))
		if err != nil {
			return err
		}
		defer c.Close()
		if err := errors.Join(c.SetDeadline(time.Now().Add(patience)), c.Ask("say hello", "hello")); err != nil {
			return err
		}
		return hangUp(c)
	}
	return func(_ *rig.Conn, p *progress) error {
		pace := time.NewTicker(5 * time.Millisecond)
		defer pace.Stop()
		for ending := p.ending(10); !ending.over(); <-pace.C {
			if err := visit(); err != nil {
				return fmt.Errorf("new connection %d: %w", p.value(), err)
			}
			p.add(1)
		}
		return nil
	}
}
