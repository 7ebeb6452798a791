package parity

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"testing"
	"time"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
)

// ftpServers behave differently: vsftpd has a process for each connection and writes some replies in pieces,
// pyftpdlib has one process for all.
var ftpServers = []struct{ name, script, check, packages string }{
	{"vsftpd", "vsftpd.sh", "command -v vsftpd curl", "vsftpd, curl"},
	{"pyftpdlib", "pyftpdlib.sh", "command -v curl && /usr/bin/python3 -c 'import pyftpdlib'", "python3-pyftpdlib, curl"},
}

// TestFTP makes eight clients download and upload files, while servers and the daemon
// are killed in turn, or a server hangs or is cut off. Each transfer uses a new connection, for which the two servers choose
// different ports. No transfer may be lost.
func TestFTP(t *testing.T) {
	events := []event{
		{what: "killed", victim: "s1", happen: killServerAndGateway, sample: true},
		{what: "hung", victim: "s1", lasts: 15 * time.Second, happen: hang},
		{what: "killed-in-turn", victim: "s1", lasts: 12 * time.Second, happen: killInTurn},
		{what: "cable-out", victim: "s1", lasts: 5 * time.Second, happen: unplug},
	}
	for column, s := range ftpServers {
		for row, e := range events {
			if !e.sample && !labtest.Covers(row, column, len(ftpServers)) {
				continue
			}
			t.Run(s.name+"/"+e.String(), func(t *testing.T) {
				t.Parallel()
				if out, err := exec.Command("sh", "-c", s.check).CombinedOutput(); err != nil {
					t.Skipf("find programs: %v: %s (packages %s)", err, out, s.packages)
				}
				p := newFixture(t, []service{{name: s.name, port: 21, start: startScript(s.script)}})
				checkActiveMode(t, p)
				seen := p.run(t, e, clientGroup{kinds: []kind{{name: "files", session: transferFile}}, ways: []way{viaGateway}, each: 8, lead: 2 * time.Second})
				o := seen["files"][viaGateway]
				t.Log(o)
				if o.failures > 0 || o.served == 0 {
					t.Errorf("clients lost transfers: %v", o)
				}
			})
		}
	}
}

// checkActiveMode downloads a file in active mode.
func checkActiveMode(t *testing.T, p *fixture) {
	t.Helper()
	const commands = `curl -sSm 25 --ftp-port - "ftp://$0/file" | cmp - "$1/file"`
	if out, err := p.Lab.Host("client").Run(t.Context(), "sh", "-c", commands, p.host(viaGateway, "").String(), p.Lab.Dir); err != nil {
		t.Errorf("download in active mode: %v\n%s", err, out)
	}
}

// killServerAndGateway kills a server, and then the daemon.
func killServerAndGateway(ctx context.Context, p *fixture, e event) error {
	return errors.Join(p.Lab.Host(e.victim).KillAll(), pause(ctx, time.Second/2), p.Gateway.Crash(), p.Gateway.Restart())
}

// bringBack makes a server ready that has missed uploads. The clients never read their uploads, so they need not be copied.
func bringBack(ctx context.Context, p *fixture, host string) error {
	st, err := p.Gateway.Admin.Status(ctx)
	if err != nil {
		return err
	}
	if _, err := p.Gateway.Command(ctx, "service", "freeze", st.Services[0].Name); err != nil {
		return err
	}
	if _, err := p.Gateway.Command(ctx, "server", "ready", host, "--copied"); err != nil {
		return err
	}
	return p.Gateway.WaitUp(ctx)
}

// killInTurn kills one server, the daemon and the other server, each when all
// connections would survive that.
func killInTurn(ctx context.Context, p *fixture, _ event) error {
	restart := func(host string) error {
		return errors.Join(rig.Killed.For(ctx, &p.Scene, p.Lab.Host(host), time.Second),
			bringBack(ctx, p, host), pause(ctx, time.Second), p.waitProtected(ctx))
	}
	gateway := func() error { return errors.Join(p.Gateway.Crash(), p.Gateway.Restart(), p.waitProtected(ctx)) }
	return errors.Join(restart("s1"), gateway(), restart("s2"), gateway())
}

// waitProtected waits until all connections have legs at both servers.
func (fi *fixture) waitProtected(ctx context.Context) error {
	if err := fi.Gateway.WaitUp(ctx); err != nil {
		return err
	}
	return fi.Gateway.Until(ctx, "both servers to have all connections", func(st admin.Status) error {
		for _, s := range st.Services {
			if !s.Protected || s.ProtectedConnections < s.Connections {
				return fmt.Errorf("%d of %d connections of %s have both: %s", s.ProtectedConnections, s.Connections, s.Name, s.Unprotected)
			}
		}
		return nil
	})
}

// transferFile downloads a file and uploads it again. It may end a little after the client's end.
func transferFile(_ context.Context, u *user) error {
	const commands = `curl -sSm 60 "ftp://$0/file" | cmp - "$1/file" && curl -sSm 60 -T "$1/file" "ftp://$0/up/$2"`
	cmd := exec.Command("sh", "-c", commands, u.place.host(u.way, u.victim).String(), u.place.Lab.Dir, u.newID())
	var said bytes.Buffer
	cmd.Stdout, cmd.Stderr = &said, &said
	if err := u.place.Lab.Host("client").Do(cmd.Start); err != nil {
		return fmt.Errorf("start curl: %w", err)
	}
	if err := cmd.Wait(); err != nil {
		return fmt.Errorf("transfer files: %w: %s", err, bytes.TrimSpace(said.Bytes()))
	}
	u.Add(1)
	return nil
}
