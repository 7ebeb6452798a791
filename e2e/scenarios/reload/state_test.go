package reload

import (
	"bytes"
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/takeover/notify"
	"sttcp/takeover/statefile"
)

// TestUnreadableStateRefusesReload spoils one file after the other. The check must refuse, and the same daemon must go on.
func TestUnreadableStateRefusesReload(t *testing.T) {
	t.Parallel()
	w, open := newWorldWithState(t)
	editFile(w, w.Gateway, "    services:", "    notify: {command: [/bin/true]}\n    services:")
	w.Operate("reload")
	before, err := w.Gateway.Admin.Status(w.Ctx)
	w.Must(err)
	for _, c := range []struct {
		file    string
		spoil   func(path string) error
		refusal string
	}{
		{"state/servers", plainFile("noise"), "state/servers: damaged"},
		{"state/servers", storeFile(`[]`), "decode decisions"},
		{"state/servers", storeFile(`{"groups":[{"servers":[{"admin_state":"future"}]}]}`), "unknown admin state"},
		{"state/servers", storeFile(`{"version":2,"pools":[]}`), "unknown format"},
		{"run/numbers", plainFile("noise"), "run/numbers: damaged"},
		{"run/numbers", storeFile(`{"services":{}}`), "run/numbers: json"},
		{"run/record", plainFile("noise"), "run/record: invalid"},
		{"run/record", plainFile(`{"Formats":{"sessions":999}}`), "sessions have format 999"},
		{"run/record", plainFile(`{"Formats":{"worker messages":999}}`), "worker messages have format 999"},
		{"run/" + notify.FilePrefix + "front4", plainFile("noise"), "front4: damaged"},
	} {
		path := w.Gateway.Host.File(c.file)
		w.Must(os.Rename(path, path+".good"), c.spoil(path))
		w.Refused(c.refusal, "check")
		w.Refused(c.refusal, "reload")
		w.Must(os.Rename(path+".good", path))
		w.Echoes(open)
	}
	after, err := w.Gateway.Admin.Status(w.Ctx)
	w.Must(err)
	if !after.Started.Equal(before.Started) {
		t.Error("a refused reload has replaced the daemon")
	}
	w.Operate("reload")
	w.WaitStates("s1 up, s2 up")
	w.Echoes(open)
}

// TestUnreadableStateRefusesRestart starts a daemon that cannot read the decisions. The former version must find all as it was.
func TestUnreadableStateRefusesRestart(t *testing.T) {
	t.Parallel()
	w, open := newWorldWithState(t)
	w.Must(w.Gateway.Signal(unix.SIGUSR2), w.Gateway.Wait(w.Ctx))
	files := func() (all []byte) {
		for _, name := range []string{"run/record", "run/numbers", "state/events"} {
			content, err := os.ReadFile(w.Gateway.Host.File(name))
			w.Must(err)
			all = append(all, content...)
		}
		return all
	}
	before := files()
	path := w.Gateway.Host.File("state/servers")
	w.Must(os.Rename(path, path+".good"), storeFile(`[]`)(path))
	w.Refused("decode decisions", "run")
	if !bytes.Equal(files(), before) {
		t.Error("the failed start has changed files")
	}
	w.Must(os.Rename(path+".good", path))
	w.RestartGateway("s1 up, s2 up")
	w.Echoes(open)
}

// newWorldWithState returns a gateway with a stateful service, and an open connection.
func newWorldWithState(t *testing.T) (*world.World, *rig.Conn) {
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "db", Ports: "7", Extra: "stateful: true"}}})
	open := w.Dial(lab.VIP4, 7)
	w.Echoes(open)
	return w, open
}

func plainFile(content string) func(path string) error {
	return func(path string) error { return os.WriteFile(path, []byte(content), 0o600) }
}

// storeFile returns a function that writes an intact state file, as another version would.
func storeFile(content string) func(path string) error {
	return func(path string) error {
		file, err := statefile.Open(path)
		if err != nil {
			return err
		}
		return errors.Join(file.Write([]byte(content)), file.Close())
	}
}
