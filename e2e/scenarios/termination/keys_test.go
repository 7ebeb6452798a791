package termination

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
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/cert"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// encryptedEcho returns a service that terminates TLS for the test server.
func encryptedEcho(site rig.Site) []rig.Service {
	return []rig.Service{{Name: "echo", Ports: fmt.Sprint(world.EchoPort), Extra: site.Termination()}}
}

// TestSwitchoverEndsTerminatedConnections checks that a switchover needs --yes while a TLS connection is
// open, and then resets it.
func TestSwitchoverEndsTerminatedConnections(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2")
	w.Serve(world.TestServer(world.EchoPort))
	site := w.NewSite("www")
	w.MustStart(rig.Config{Voters: []string{"g1", "g2"}, Services: encryptedEcho(site)})
	c := w.DialTLS(site, lab.VIP4, world.EchoPort)
	w.Must(c.Ask("say one", "one"))

	w.WantOutput(w.Command("switchover front4", false), "1 of service echo", "--yes")
	w.Must(c.Ask("say two", "two"))

	successor := w.Standby()
	w.WantOutput(w.Command("switchover front4 --yes", true), "virtual IP front4 is served by")
	w.Gateway = successor
	w.Must(w.Gateway.Until(w.Ctx, "a takeover", world.IsActive(w.Gateway.Host.Name)))
	if err := c.Ask("say three", "three"); !errors.Is(err, syscall.ECONNRESET) && !errors.Is(err, syscall.EPIPE) {
		t.Errorf("the client got no reset, but: %v", err)
	}
	w.Must(w.DialTLS(site, lab.VIP4, world.EchoPort).Ask("say four", "four"))
}

// TestGatewaysWithOtherCertificates renews a certificate on one gateway after the other.
func TestGatewaysWithOtherCertificates(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2")
	w.Serve(world.TestServer(world.EchoPort))
	w.MustStart(rig.Config{Voters: []string{"g1", "g2"}, Services: encryptedEcho(w.NewSite("www"))})
	active, standby := w.Roles()
	w.NewSite("www")
	_, err := standby.Command(w.Ctx, "reload")
	w.Must(err)
	text := "node " + standby.Host.Name + " uses different certificates"
	w.WaitFinding(status.CertificatesDiffer, text)
	out, _ := active.Command(w.Ctx, "doctor") // its other checks may fail in a lab
	w.WantOutput(out, text)

	w.Operate("reload")
	w.Must(active.Until(w.Ctx, "equal certificates", func(st admin.Status) error {
		differs := slices.ContainsFunc(st.Findings, func(f status.Finding) bool { return f.Kind == status.CertificatesDiffer })
		if differs || !st.Nodes[0].Alive || !st.Nodes[1].Alive {
			return fmt.Errorf("the findings are %v", st.Findings)
		}
		return nil
	}))
}

// TestRenewal begins with a certificate that expires soon. A reload with half of the new files must change nothing.
func TestRenewal(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(world.EchoPort))
	path, old := w.Lab.Dir+"/www", w.NewSite("www")
	old.Cert = cert.NewUntil("web", time.Now().AddDate(0, 0, 1))
	w.Must(old.Write(path))
	w.MustStart(rig.Config{Services: encryptedEcho(old)})
	check := func(site rig.Site, wantFinding bool) admin.Status {
		t.Helper()
		w.Must(w.DialTLS(site, lab.VIP4, world.EchoPort).Ask("say hello", "hello"))
		st, err := w.Gateway.Admin.Status(w.Ctx)
		w.Must(err)
		hasFinding := slices.ContainsFunc(st.Findings, func(f status.Finding) bool { return f.Kind == status.Certificate })
		if hasFinding != wantFinding || len(st.Certificates) != 1 || !st.Certificates[0].NotAfter.Equal(site.Leaf.NotAfter) {
			t.Fatalf("findings %v, certificates %v", st.Findings, st.Certificates)
		}
		return st
	}
	before := check(old, true)
	w.Must(w.Logged("level=WARN", "expires soon", path+".pem"))

	renewed := w.NewSite("new")
	w.Must(os.Rename(w.Lab.Dir+"/new.pem", path+".pem"))
	w.WantOutput(w.Command("reload", false), "nothing has changed", "tls.key", "does not match")
	if !check(old, true).Started.Equal(before.Started) {
		t.Error("the refused reload has replaced the daemon")
	}

	w.Must(os.Rename(w.Lab.Dir+"/new.key", path+".key"))
	w.WantOutput(w.Command("reload", true), "has reloaded its configuration")
	check(renewed, false)
}

// TestSSHDConfig follows the advice of doctor, and then logs in. At first s1 has the lines for another login key, and
// s2 has another host key.
func TestSSHDConfig(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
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
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "files", Ports: "22", Extra: termination}}})
	report := w.Command("doctor", false)
	w.WantOutput(report, "warn server s1", "login key", "from 10.9.0.100", "sttcp sshd-config files")
	w.WantOutput(report, "FAIL server s2", "ssh.known_hosts")

	_, assumed, _ := strings.Cut(w.Command("sshd-config files", true), "\n") // the first line is the warning on stderr
	serve("s1", *keys, assumed)
	w.Must(w.Gateway.WaitUp(w.Ctx))
	w.WantOutput(w.Command("doctor", false), "warn server s1", "only assume its AuthorizedKeysFile", "--from -")

	read := w.Lab.Host("s1").File("sshd_config")
	w.Must(os.WriteFile(read, []byte("UsePAM yes\n"), 0o644))
	serve("s1", *keys, w.Command("sshd-config files --from "+read, true))
	w.Must(w.Gateway.WaitUp(w.Ctx))
	w.WantOutput(w.Command("doctor", false), "ok   server s1", "the lines for the login key")
	_, _, _, err = ssh.NewClientConn(w.Dial(lab.VIP4, 22), "gateway", keys.ClientConfig())
	w.Must(err)
}
