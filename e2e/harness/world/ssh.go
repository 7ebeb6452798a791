package world

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"

	"golang.org/x/crypto/ssh"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

// SSHDialog uses a shell without a terminal. Its session is a variable that counts the requests.
type SSHDialog struct {
	Keys   *rig.SSHKeys
	input  io.Writer
	output *bufio.Reader
}

// Serve implements Dialog.
func (d *SSHDialog) Serve(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	return rig.StartSSHD(ctx, h, d.Keys, "")
}

// Login implements Dialog.
func (d *SSHDialog) Login(c *rig.Conn) error {
	login, channels, requests, err := ssh.NewClientConn(c.TCPConn, "gateway", d.Keys.ClientConfig())
	if err != nil {
		return err
	}
	session, err := ssh.NewClient(login, channels, requests).NewSession()
	if err != nil {
		return err
	}
	input, inputErr := session.StdinPipe()
	output, outputErr := session.StdoutPipe()
	d.input, d.output = input, bufio.NewReader(output)
	return errors.Join(inputErr, outputErr, session.Start("exec sh"))
}

// Logout implements Dialog.
func (*SSHDialog) Logout(*rig.Conn) error { return nil }

// Ask implements Dialog.
func (d *SSHDialog) Ask(_ *rig.Conn, n int) error {
	if _, err := io.WriteString(d.input, "echo $((n += 1))\n"); err != nil {
		return err
	}
	got, err := d.output.ReadString('\n')
	if want := fmt.Sprintln(n); err == nil && got != want {
		err = fmt.Errorf("the shell prints %q, want %q", got, want)
	}
	return err
}
