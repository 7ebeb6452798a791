package stateful

import (
	"errors"
	"io"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/ops"
	"sttcp/proxy/servers"
)

// beginUpload opens an FTP session whose upload stays in flight until finish is called.
func beginUpload(w *world.World) (finish func() error) {
	c := w.Dial(lab.VIP4, 21)
	ask := logInOn(w, c)
	ftp := world.FTPDialog{World: w}
	data, err := ftp.DialData(c)
	w.Must(err)
	w.Cleanup(func() { data.Close() })
	ask("STOR /up/file", 150)
	w.Must(data.Send("the first half"))
	return func() error {
		closeErr := data.Close()
		_, err := ftp.Reply(c, 226)
		return errors.Join(closeErr, err)
	}
}

func newFTPPair(t *testing.T) (w *world.World, standby *rig.Gateway) {
	w = world.New(t, lab.Options{}, "g2")
	w.Serve(rig.StartWritableVsftpd)
	w.Gateway, standby = w.StartPair(ftpService)
	return w, standby
}

func killWorker(w *world.World) {
	st, err := w.Gateway.Admin.Status(w.Ctx)
	w.Must(err)
	w.Must(unix.Kill(st.Workers.Processes[0].PID, unix.SIGKILL))
}

// TestInterruptedWrite ends an upload whose client never resumes it. Nobody knows how much each server has stored.
func TestInterruptedWrite(t *testing.T) {
	t.Parallel()
	for name, interrupt := range map[string]func(w *world.World, standby *rig.Gateway){
		"worker killed": func(w *world.World, _ *rig.Gateway) { killWorker(w) },
		"old worker killed": func(w *world.World, _ *rig.Gateway) {
			w.Operate("reload")
			w.WaitStates("s1 up, s2 up")
			killWorker(w)
		},
		"power off": func(w *world.World, standby *rig.Gateway) {
			_, err := w.Gateway.Host.PowerOff()
			w.Must(err)
			w.Gateway = standby
		},
		"switchover": func(w *world.World, standby *rig.Gateway) {
			w.Operate("switchover", "front4", "--yes")
			w.Gateway = standby
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w, standby := newFTPPair(t)
			beginUpload(w)
			interrupt(w, standby)
			w.WaitStates("s1 up, s2 stale")
			w.Until("the reason in the log", func() error { return w.Logged("may have interrupted a write") })
		})
	}
}

// TestFinishedWritesCostNoServer writes during a reload, and right before a switchover and each kind of stop.
func TestFinishedWritesCostNoServer(t *testing.T) {
	t.Parallel()
	w, second := newFTPPair(t)
	first := w.Gateway
	writeToBoth := func(name string) {
		t.Helper()
		logInToFTP(w)("MKD /up/"+name, 257)
		w.WaitStates("s1 up, s2 up")
	}
	finish := beginUpload(w)
	w.Operate("reload")
	w.Must(finish())
	w.Roles()
	idle := w.Dial(lab.VIP4, 21)
	logInOn(w, idle)
	writeToBoth("reloaded")

	w.Operate("switchover", "front4", "--yes")
	farewell, err := io.ReadAll(idle.Reader)
	w.Must(err)
	w.WantOutput(string(farewell), "421 ")
	w.Roles()
	w.Gateway = second
	writeToBoth("switched")

	w.StopGateway()
	w.Gateway = first
	w.Must(first.Until(w.Ctx, "a takeover", world.IsActive(first.Host.Name)))
	writeToBoth("handed-over")

	w.StopGateway()
	w.RestartGateway("s1 up, s2 up")
	w.Must(first.Until(w.Ctx, "the virtual IP", world.IsActive(first.Host.Name)))
	writeToBoth("restarted")
}

// TestFreezeOfFTP freezes a service while the worker of a former daemon has an upload in flight.
func TestFreezeOfFTP(t *testing.T) {
	t.Parallel()
	w, ask := newFTPSession(t)
	w.Operate("server", "maint", "s2", "--yes")
	ask("MKD /up/missed", 257)
	finish := beginUpload(w)
	w.Operate("reload")
	w.Refused("middle of an upload", "service", "freeze", "files", "--timeout", "200ms")
	w.Operate("service", "freeze", "files", "--timeout", "200ms", "--yes")
	w.Refused("may have changed", "server", "ready", "s2", "--copied")

	held := w.Dial(lab.VIP4, 21)
	logInOn(w, held)
	w.Must(held.Send("MKD /up/held\r"))
	freeze := admin.OperationRequest{Op: servers.FreezeService, Name: "files", TimeoutMS: 200, ResetBlockers: true}
	_, err := w.Gateway.Admin.Operate(w.Ctx, freeze, func(ops.Progress) {})
	w.Must(err)
	if finish() == nil {
		t.Error("the upload has outlived a complete freeze")
	}
	ask("MDTM /up/file", 213)
	w.Operate("server", "ready", "s2", "--copied")
	_, err = world.FTPDialog{World: w}.Reply(held, 257)
	w.Must(err)
	_, err = os.Stat(w.Lab.Host("s2").File("ftp/up/held"))
	w.Must(err)
	w.WaitStates("s1 up, s2 up")
}
