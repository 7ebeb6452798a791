package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"time"

	"golang.org/x/crypto/ssh"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

// startEncrypted makes the keys and starts sshd. It returns the services whose encryption the gateway ends.
func (s *stage) startEncrypted() (services []rig.Service, err error) {
	if s.site, err = rig.NewSite(s.Lab, "www"); err != nil {
		return nil, err
	}
	if s.keys, err = rig.NewSSHKeys(s.Lab.Dir); err != nil {
		return nil, err
	}
	return []rig.Service{
		{Name: "https", Ports: "443", Servers: []string{"s1:80", "s2:80"}, Extra: s.site.Termination()},
		{Name: "ssh", Ports: "22", Extra: s.keys.Termination(2)},
	}, errors.Join(s.startSSHD("s1"), s.startSSHD("s2"))
}

func (s *stage) startSSHD(host string) error {
	_, err := rig.StartSSHD(s.ctx, s.Lab.Host(host), s.keys, "")
	return err
}

// encrypted kills the server of an HTTPS download, and that of an SSH session.
func (s *stage) encrypted() error {
	fmt.Printf("%-52s%s\n", "With the keys at the gateway", "longest pause")
	if err := s.play(scene{"the server of an HTTPS download is killed", plainPath, (*stage).kill, 0}, s.dialHTTPS); err != nil {
		return fmt.Errorf("HTTPS: %w", err)
	}
	if err := s.keepShell(); err != nil {
		return fmt.Errorf("SSH: %w", err)
	}
	fmt.Print("The download was right, and the shell has kept its directory and its variables.\n\n")
	return nil
}

func (s *stage) dialHTTPS(ctx context.Context) (*rig.Conn, string, error) {
	c, err := s.dial(ctx, netip.AddrPortFrom(lab.VIP4, 443))
	if err == nil {
		err = c.Encrypt(s.site)
	}
	return c, "https", err
}

// keepShell gives a shell some state, kills all programs of its server, and asks for the state.
func (s *stage) keepShell() error {
	ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	if err := s.WaitUp(ctx); err != nil {
		return err
	}
	shell, err := s.openShell(ctx)
	if err != nil {
		return err
	}
	if err := shell.ask("cd /etc; V=4711; echo ready", "ready"); err != nil {
		return err
	}
	server, err := s.Gateway.Primary(ctx, "ssh")
	if err != nil {
		return err
	}
	began := time.Now()
	if err := errors.Join(s.Lab.Host(server).KillAll(), shell.ask("echo $V in $PWD", "4711 in /etc")); err != nil {
		return err
	}
	fmt.Printf("  %-50s%10d ms\n", "the server of an SSH shell is killed", time.Since(began).Milliseconds())
	return errors.Join(s.startServer(server), s.startSSHD(server))
}

// shell is a shell without a terminal.
type shell struct {
	input  io.Writer
	output *bufio.Reader
}

// openShell logs in with the user's key. The connection ends with ctx.
func (s *stage) openShell(ctx context.Context) (*shell, error) {
	c, err := s.dial(ctx, netip.AddrPortFrom(lab.VIP4, 22))
	if err != nil {
		return nil, err
	}
	conn, channels, requests, err := ssh.NewClientConn(c, "gateway", s.keys.ClientConfig())
	if err != nil {
		return nil, err
	}
	session, err := ssh.NewClient(conn, channels, requests).NewSession()
	if err != nil {
		return nil, err
	}
	input, errInput := session.StdinPipe()
	output, errOutput := session.StdoutPipe()
	return &shell{input, bufio.NewReader(output)}, errors.Join(errInput, errOutput, session.Start("exec sh"))
}

// ask sends a command, and expects one line as its output.
func (sh *shell) ask(command, want string) error {
	if _, err := fmt.Fprintln(sh.input, command); err != nil {
		return err
	}
	got, err := sh.output.ReadString('\n')
	if err == nil && got != want+"\n" {
		err = fmt.Errorf("%q printed %q instead of %q", command, got, want)
	}
	return err
}
