package e2e

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"sttcp/cmd/admin"
	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
	"sttcp/e2e/rig/cert"
	"sttcp/proxy/status"
)

// These tests show what an operator gets to know about the keys and the connections of a service with termination.

// command runs a command of the gateway's program, which must succeed or fail. It returns the output.
func (w *world) command(command string, succeeds bool) string {
	w.Helper()
	out, err := w.Gateway.Command(w.Ctx, strings.Fields(command)...)
	if (err == nil) != succeeds {
		w.Fatalf("sttcp %s: want success %v, got %v:\n%s", command, succeeds, err, out)
	}
	return out
}

// wantOutput checks that a line of a command's output has all parts.
func (w *world) wantOutput(out string, parts ...string) {
	w.Helper()
	if !slices.ContainsFunc(strings.Split(out, "\n"), func(line string) bool { return hasAll(line, parts) }) {
		w.Errorf("no line has %q in:\n%s", parts, out)
	}
}

// encryptedEcho returns a service that terminates TLS for the test server.
func encryptedEcho(site rig.Site) []rig.Service {
	return []rig.Service{{Name: "echo", Ports: fmt.Sprint(echoPort), Extra: site.Termination()}}
}

// TestSwitchoverEndsTerminatedConnections checks that a switchover needs --yes while a TLS connection is
// open, and then resets it.
func TestSwitchoverEndsTerminatedConnections(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{}, "g2")
	w.serve(testServer(echoPort))
	site := w.newSite("www")
	w.start(rig.Config{Voters: []string{"g1", "g2"}, Services: encryptedEcho(site)})
	c := w.dialTLS(site, lab.VIP4, echoPort)
	w.Must(c.Ask("say one", "one"))

	w.wantOutput(w.command("switchover front4", false), "1 of service echo", "--yes")
	w.Must(c.Ask("say two", "two"))

	successor := w.Standby()
	w.wantOutput(w.command("switchover front4 --yes", true), "virtual IP front4 is served by")
	w.Gateway = successor
	w.Must(w.Gateway.Until(w.Ctx, "a takeover", isActive(w.Gateway.Host.Name)))
	if err := c.Ask("say three", "three"); !errors.Is(err, syscall.ECONNRESET) && !errors.Is(err, syscall.EPIPE) {
		t.Errorf("the client got no reset, but: %v", err)
	}
	w.Must(w.dialTLS(site, lab.VIP4, echoPort).Ask("say four", "four"))
}

// TestRenewal begins with a certificate that expires soon. A reload with half of the new files must change nothing.
func TestRenewal(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	w.serve(testServer(echoPort))
	path, old := w.Lab.Dir+"/www", w.newSite("www")
	old.Cert = cert.NewUntil("web", time.Now().AddDate(0, 0, 1))
	w.Must(old.Write(path))
	w.start(rig.Config{Services: encryptedEcho(old)})
	check := func(site rig.Site, wantFinding bool) admin.Status {
		t.Helper()
		w.Must(w.dialTLS(site, lab.VIP4, echoPort).Ask("say hello", "hello"))
		st, err := w.Gateway.Admin.Status(w.Ctx)
		w.Must(err)
		hasFinding := slices.ContainsFunc(st.Findings, func(f status.Finding) bool { return f.Kind == status.Certificate })
		if hasFinding != wantFinding || len(st.Certificates) != 1 || !st.Certificates[0].NotAfter.Equal(site.Leaf.NotAfter) {
			t.Fatalf("findings %v, certificates %v", st.Findings, st.Certificates)
		}
		return st
	}
	before := check(old, true)
	w.Must(w.logged("level=WARN", "expires soon", path+".pem"))

	renewed := w.newSite("new")
	w.Must(os.Rename(w.Lab.Dir+"/new.pem", path+".pem"))
	w.wantOutput(w.command("reload", false), "nothing has changed", "tls.key", "does not match")
	if !check(old, true).Started.Equal(before.Started) {
		t.Error("the refused reload has replaced the daemon")
	}

	w.Must(os.Rename(w.Lab.Dir+"/new.key", path+".key"))
	w.wantOutput(w.command("reload", true), "runs with its current configuration")
	check(renewed, false)
}

// TestSSHDConfig follows the advice of doctor, and then logs in. At first s1 has the lines for another login key, and
// s2 has another host key.
func TestSSHDConfig(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	keys, err := rig.NewSSHKeys(w.Lab.Dir)
	w.Must(err)
	strangers, err := rig.NewSSHKeys(t.TempDir())
	w.Must(err)
	serve := func(host string, keys rig.SSHKeys, lines string) {
		w.Must(w.Lab.Host(host).KillAll())
		_, err := rig.StartSSHD(w.Ctx, w.Lab.Host(host), &keys, lines)
		w.Must(err)
	}
	serve("s1", *keys, "")
	serve("s2", *strangers, "")
	termination := fmt.Sprintf("ssh: {host_keys: [%s], login_key: %s}\nlegs: 2", keys.Host.File, strangers.Login.File)
	w.start(rig.Config{Services: []rig.Service{{Name: "files", Ports: "22", Extra: termination}}})
	report := w.command("doctor", false)
	w.wantOutput(report, "warn server s1", "login key", "from 10.9.0.100", "sttcp sshd-config files")
	w.wantOutput(report, "FAIL server s2", "ssh.known_hosts")

	_, assumed, _ := strings.Cut(w.command("sshd-config files", true), "\n") // the first line is the warning on stderr
	serve("s1", *keys, assumed)
	w.Must(w.Gateway.WaitUp(w.Ctx))
	w.wantOutput(w.command("doctor", false), "warn server s1", "only assume its AuthorizedKeysFile", "--from -")

	read := w.Lab.Host("s1").File("sshd_config")
	w.Must(os.WriteFile(read, []byte("UsePAM yes\n"), 0o644))
	serve("s1", *keys, w.command("sshd-config files --from "+read, true))
	w.Must(w.Gateway.WaitUp(w.Ctx))
	w.wantOutput(w.command("doctor", false), "ok   server s1", "the lines for the login key")
	_, _, _, err = ssh.NewClientConn(w.dial(lab.VIP4, 22), "gateway", keys.ClientConfig())
	w.Must(err)
}
