package e2e

import (
	"bytes"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/e2e/lab"
	"sttcp/e2e/lab/labtest"
	"sttcp/e2e/rig"
)

// TestReload reloads the gateway while clients are connected: first with an invalid configuration, which must
// change nothing, then with an additional service.
func TestReload(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	w.serve(testServer(7))
	c := rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7"}}}
	w.start(c)
	wire := labtest.Capture(t, w.Lab.Host(client))
	talk := begin(w.dial(lab.VIP4, 7), questions)
	w.Must(talk.reach(w.Ctx, 1))
	was, err := w.Gateway.Admin.Status(w.Ctx)
	w.Must(err)

	right, err := os.ReadFile(w.Gateway.File)
	w.Must(err)
	w.Must(os.WriteFile(w.Gateway.File, append(right, "nonsense: 1\n"...), 0o600))
	w.refused("nonsense", "reload")
	w.Must(w.Gateway.Signal(unix.SIGHUP)) // reload without the command line's checks
	w.Until("a refusal", func() error { return w.logged("reload refused", "nonsense") })
	if now, err := w.Gateway.Admin.Status(w.Ctx); err != nil || !now.Started.Equal(was.Started) {
		t.Errorf("a file that is wrong: %+v, %v", now, err)
	}

	c.Services = append(c.Services, rig.Service{Name: "more", Ports: "8", Servers: []string{"s1:7", "s2:7"}})
	w.reload(c)
	w.waitStates("s1 up, s2 up, s1 up, s2 up")
	w.echoes(w.dial(lab.VIP4, 8))
	w.Must(talk.reach(w.Ctx, talk.value()+1))
	// A server is replaced: existing connections continue with the other one.
	text, err := os.ReadFile(w.Gateway.File)
	w.Must(err)
	w.Must(os.WriteFile(w.Gateway.File, bytes.ReplaceAll(text, []byte("name: s2"), []byte("name: s3")), 0o600))
	w.operate("reload")
	w.waitStates("s1 up, s3 up, s1 up, s3 up")
	w.end(talk)

	now, err := w.Gateway.Admin.Status(w.Ctx)
	if err != nil || now.PID != was.PID || now.Started.Equal(was.Started) {
		t.Errorf("was %+v, is %+v, %v", was, now, err)
	}
	for _, s := range w.segments(wire) {
		if s.RST && s.dst.Addr() == w.Lab.Host(client).Addr4() {
			t.Errorf("a reset to the client: %+v", s)
		}
	}
}

// TestOverridesSurviveReload starts a gateway whose file has no key node. Flags, the environment and the environment file
// give its values. The next daemon must get them too, and the command `reload` must find the node by them.
func TestOverridesSurviveReload(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	w.serve(testServer(7))
	host := w.Lab.Host("g1")
	file, err := rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7"}}}.Write(host)
	w.Must(err)
	text, err := os.ReadFile(file)
	w.Must(err)
	_, withoutNode, _ := bytes.Cut(text, []byte("\n"))
	w.Must(os.WriteFile(file, withoutNode, 0o600))
	variables := "STTCP_NODE_NAME=from-file\nSTTCP_NODE_RUN_DIR=" + host.File("run") + "\n"
	w.Must(os.WriteFile(host.File("sttcp.env"), []byte(variables), 0o600))

	w.Gateway = &rig.Gateway{
		Process: &lab.Process{Host: host}, File: file, Admin: admin.Dial(host.File("run/admin.sock"), ""),
		Flags: []string{"--node-name", "from-flag", "--set", "node.bpf_dir=" + host.File("bpf")},
		Env:   []string{"STTCP_NODE_NAME=from-environment", "STTCP_NODE_STATE_DIR=" + host.File("state")},
	}
	w.restart("s1 up, s2 up")
	c := w.dial(lab.VIP4, 7)
	for range 2 { // the second daemon must pass them on as well
		w.echoes(c)
		w.operate("reload") // refused if the name or a directory would change
		if now, err := w.Gateway.Admin.Status(w.Ctx); err != nil || now.Node != "from-flag" {
			t.Fatalf("after a reload the node is %q, %v", now.Node, err)
		}
	}
	w.echoes(c)
}
