package termination

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/cert"
	"sttcp/e2e/harness/world"
)

const imapPort, imapPassword = 143, "open-sesame"

// imapDialog is a world.Dialog with a Dovecot that demands STARTTLS.
type imapDialog struct{ site rig.Site }

func (imapDialog) Serve(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	const script = `mount -t tmpfs tmpfs /run
install -d -o nobody /run/home
../../dovecot-config /run/home/mail "$1" "$0" >/run/dovecot.conf
exec dovecot -F -c /run/dovecot.conf`
	p, err := h.Start("dovecot", exec.Command("unshare", "--mount", "sh", "-ec", script, h.File("own"), imapPassword))
	if err != nil {
		return nil, err
	}
	return p, h.WaitListen(ctx, imapPort)
}

// command sends a command, and checks the status of its last response.
func (imapDialog) command(c *rig.Conn, command, status string) error {
	line, err := "* ", c.Send("a %s\r", command)
	for err == nil && strings.HasPrefix(line, "* ") {
		line, err = c.ReadLine()
	}
	if err == nil && !strings.HasPrefix(line, "a "+status) {
		return fmt.Errorf("%s gets %q", command, line)
	}
	return err
}

func (d imapDialog) Login(c *rig.Conn) error {
	_, err := c.ReadLine()
	return errors.Join(err, d.command(c, "LOGIN anna early", "NO [PRIVACYREQUIRED]"),
		d.command(c, "STARTTLS", "OK"), c.Encrypt(d.site), d.command(c, "LOGIN anna "+imapPassword, "OK"))
}

func (d imapDialog) Ask(c *rig.Conn, _ int) error { return d.command(c, "NAMESPACE", "OK") }

func (d imapDialog) Logout(c *rig.Conn) error { return d.command(c, "LOGOUT", "OK") }

// TestStartTLSRollingRestart kills two servers with self-signed certificates in turn. A session must outlive both, and its
// password must never be on their network. After the reload, the client and the new re-encryptor are in different workers.
func TestStartTLSRollingRestart(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	dialog := imapDialog{w.NewSite("site")}
	var listed []byte
	var wires []*labtest.Captured
	for _, name := range []string{"s1", "s2"} {
		h := w.Lab.Host(name)
		w.Must(cert.New(name).Write(h.File("own")))
		own, err := os.ReadFile(h.File("own") + ".pem")
		w.Must(err)
		listed = append(listed, own...)
		wires = append(wires, labtest.Capture(t, h))
	}
	w.Must(os.WriteFile(w.Lab.Dir+"/servers.pem", listed, 0o644))
	w.Serve(dialog.Serve)
	const keys = "protocol: imap\nlegs: 2\n"
	const termination = "tls: {cert: %s/site.pem, key: %[1]s/site.key, starttls: true, servers: {ca: %[1]s/%s.pem}}"
	servers := []string{"s1:143", "s2:143"}
	w.MustStart(rig.Config{Services: []rig.Service{
		{Name: "mail", Ports: "143", Extra: keys + fmt.Sprintf(termination, w.Lab.Dir, "servers")},
		{Name: "distrustful", Ports: "144", Servers: servers, Extra: keys + fmt.Sprintf(termination, w.Lab.Dir, "site")},
		{Name: "keyless", Ports: "145", Servers: servers, Extra: keys},
	}})
	report := w.Command("doctor", false)
	w.WantOutput(report, "ok", "s2", "mail", "has one of the certificates")
	w.WantOutput(report, "FAIL", "s2", "distrustful", "must be in tls.servers.ca")
	w.WantOutput(report, "warn", "s2", "keyless", "offers STARTTLS", "tls.starttls")

	talk := w.Converse(w.Dial(lab.VIP4, imapPort), dialog, world.UsualPause)
	restart := func(host string) {
		w.Must(w.Lab.Host(host).KillAll())
		w.GoesOn(talk)
		w.WaitLegs(talk.Conn, rig.OtherServer(host))
		w.ServeOn(host, dialog.Serve)
		w.WaitJoined(talk, "s1", "s2")
	}
	w.WaitJoined(talk, "s1", "s2")
	restart("s1")
	w.Operate("reload")
	restart("s2")
	restart("s1")
	w.End(talk)
	for _, wire := range wires {
		var all []byte
		for _, p := range wire.Packets() {
			all = append(all, p.Data()...)
		}
		if !bytes.Contains(all, []byte("LOGIN anna early")) || bytes.Contains(all, []byte(imapPassword)) {
			t.Error("a server's network must show the login before STARTTLS, and no other")
		}
	}
}
