package parity

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/smtp"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
)

// realServer is a server program, with its clients.
type realServer struct {
	service service
	clients []kind
}

// realServers have the configuration of their Debian packages, but no limits on simultaneous clients.
var realServers = []realServer{
	{service{name: "nginx", port: 80, start: startNginx}, []kind{{name: "pages", session: overTCP(80, (*user).browse)}, {name: "a download", session: overTCP(80, (*user).fetch)}}},
	{service{name: "sshd", port: 22, start: startScript("sshd.sh"), keys: "legs: 1"},
		[]kind{{name: "a session", session: overProgram(ssh), differs: true}}},
	// These servers greet with different host names, so a session may end with its primary. Hence they take turns, as behind HAProxy.
	{service{name: "telnetd", port: 23, start: startScript("telnetd.sh"), keys: "protocol: telnet\nbalance: roundrobin"},
		[]kind{{name: "a session", session: overProgram(telnet), differs: true}}},
	{service{name: "sendmail", port: 25, start: startScript("sendmail.sh")}, []kind{{name: "mails", session: overTCP(25, (*user).mail)}}},
}

// TestRealServers prints, as Markdown, what 50 clients of each real server saw. It runs one scenario at a
// time, because health checks fail on an overloaded machine.
func TestRealServers(t *testing.T) {
	if !labtest.Full() {
		t.Skip("STTCP_FULL=1 runs it")
	}
	for _, program := range []string{"nginx", "sshd", "ssh", "telnetd", "telnet", "xinetd", "sendmail", "m4"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("find %s: %v (packages nginx-light, ssh, inetutils-telnet, inetutils-telnetd, xinetd, sendmail)", program, err)
		}
	}
	table := "\n| event | clients | behind HAProxy | behind the gateway |\n|---|---|---|---|\n"
	isOmitted := func(e event) bool { return !e.real || e.isLong() && !labtest.Exhaustive() }
	for row, e := range slices.DeleteFunc(slices.Clone(events), isOmitted) {
		for column, s := range realServers {
			if labtest.Covers(row, column, len(realServers)) {
				t.Run(e.String()+"/"+s.service.name, func(t *testing.T) { table += s.suffer(t, e) })
			}
		}
	}
	fmt.Print(table)
}

// suffer makes an event happen to the server with 50 clients on each way. It returns their rows of the table.
func (s realServer) suffer(t *testing.T, e event) (rows string) {
	p := newFixture(t, []service{s.service})
	seen := p.run(t, e, clientGroup{kinds: s.clients, ways: []way{viaHAProxy, viaGateway}, each: 50 / len(s.clients), lead: 10 * time.Second})
	for _, k := range s.clients {
		o := seen[k.name]
		rows += fmt.Sprintf("| %v | %s, %s | %s | %s |\n", e, s.service.name, k.name, cell(o[viaHAProxy]), cell(o[viaGateway]))
		if err := compare(t, e, k.name, o); err != nil {
			t.Error(err)
		}
	}
	return rows
}

// cell formats an outcome for the table.
func cell(o outcome) string {
	s := fmt.Sprintf("longest stall %.1f s", o.stall.Seconds())
	if o.failures > 0 {
		s = fmt.Sprintf("%d failures, %s", o.failures, s)
	}
	return s
}

var (
	page = content.Content{Seed: 3, Size: 20 << 10}
	file = content.Content{Seed: 4, Size: 64 << 20}
)

// startNginx serves the same files, with the same times, on both servers.
func startNginx(ctx context.Context, p *fixture, host string) (err error) {
	site := p.Lab.Dir + "/site"
	if _, missing := os.Stat(site); missing != nil {
		if err := errors.Join(page.WriteFile(site+"/page"), file.WriteFile(site+"/file")); err != nil {
			return err
		}
	}
	_, err = rig.StartNginx(ctx, p.Lab.Host(host), site, "")
	return err
}

// prelude gives a server a host name and no DNS server. Then it runs the script $0.
const prelude = `
hostname $H.example.com
echo "127.0.0.1 localhost $H.example.com" >$D/$H.hosts
mount --bind $D/$H.hosts /etc/hosts
mount --bind /dev/null /etc/resolv.conf
. ./testdata/$0
`

// startScript returns a function that starts a server with a script of testdata, in mount and UTS
// namespaces of its own. $D is a directory for both servers, $H the host's name.
func startScript(name string) func(context.Context, *fixture, string) error {
	return func(ctx context.Context, p *fixture, host string) error {
		cmd := exec.Command("unshare", "-mu", "sh", "-ec", prelude, name)
		cmd.Env = append(os.Environ(), "D="+p.Lab.Dir, "H="+host)
		_, err := p.Lab.Host(host).Start(name, cmd)
		return err
	}
}

// ssh returns the command of a client. The server runs cat for it.
func ssh(p *fixture, addr string) []string {
	return []string{"ssh", "-F", "none", "-i", p.Lab.Dir + "/key", "-o", "UserKnownHostsFile=" + p.Lab.Dir + "/known",
		"-o", "HostKeyAlias=server", "-o", "BatchMode=yes", "-o", "KexAlgorithms=curve25519-sha256", "root@" + addr, "cat"}
}

// telnet returns the command of a client. The server runs cat for it.
func telnet(_ *fixture, addr string) []string { return []string{"telnet", "-E", addr} }

// browse gets a page every second on one connection.
func (u *user) browse(c *rig.Conn) error {
	for time.Now().Before(u.end) {
		r, err := c.Get("/page")
		if err != nil {
			return err
		}
		if err := page.Check(r.Body); err != nil {
			return fmt.Errorf("get page: %w", err)
		}
		u.Add(1)
		u.Think(time.Second)
	}
	return nil
}

// fetch slowly downloads a part of the file until the client's end.
func (u *user) fetch(c *rig.Conn) error {
	const rate = 128 << 10
	want := file
	want.Size = u.size(rate)
	r, err := c.Get("/file", fmt.Sprintf("Range: bytes=0-%d", want.Size-1))
	if err != nil {
		return err
	}
	defer func() { _ = r.Body.Close() }()
	if r.ContentLength != want.Size {
		return fmt.Errorf("%w response: %s, %d bytes", errWrong, r.Status, r.ContentLength)
	}
	return u.read(r.Body, want, rate)
}

// mail sends a mail every five seconds, each on its own connection.
func (u *user) mail(c *rig.Conn) error {
	m, err := smtp.NewClient(c, "mail.example.com")
	if err != nil {
		return err
	}
	if err := errors.Join(m.Mail("me@example.com"), m.Rcpt("you@example.net")); err != nil {
		return err
	}
	w, err := m.Data()
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(w, "Subject: %s\r\n\r\nhello\r\n", u.newID())
	if err = errors.Join(err, w.Close(), m.Quit()); err != nil {
		return err
	}
	u.Add(1)
	u.Think(5 * time.Second)
	return nil
}

// overProgram returns a session with a client program. Its server sends every line back.
func overProgram(command func(p *fixture, addr string) []string) func(context.Context, *user) error {
	return func(ctx context.Context, u *user) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		args := command(u.place, u.place.host(u.way, u.victim).String())
		cmd := exec.CommandContext(ctx, args[0], args[1:]...)
		var complaints bytes.Buffer
		cmd.Stderr = &complaints
		in, err1 := cmd.StdinPipe()
		out, err2 := cmd.StdoutPipe()
		if err := errors.Join(err1, err2, u.place.Lab.Host("client").Do(cmd.Start)); err != nil {
			return err
		}
		err := u.talk(in, bufio.NewScanner(out))
		cancel()
		if end := cmd.Wait(); err != nil {
			return fmt.Errorf("%w (%v: %s)", err, end, bytes.TrimSpace(complaints.Bytes()))
		}
		return nil
	}
}

// talk sends a line every second and waits for the echo.
func (u *user) talk(in io.Writer, out *bufio.Scanner) error {
	for time.Now().Before(u.end) {
		id := u.newID()
		if _, err := fmt.Fprintln(in, id); err != nil {
			return err
		}
		for out.Scan() && !strings.HasSuffix(out.Text(), id) {
		}
		if !strings.HasSuffix(out.Text(), id) {
			return fmt.Errorf("wait for %s: %w", id, cmp.Or(out.Err(), io.EOF))
		}
		u.Add(1)
		u.Think(time.Second)
	}
	return nil
}
