package world

import (
	"bytes"
	"context"
	"fmt"
	"io"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

// ShellDialog uses a shell under telnetd. Its session is the working directory, and a variable that counts the requests.
type ShellDialog struct{}

// Commands of telnet (RFC 854).
const (
	telnetWill, telnetWont, telnetDo, telnetDont = 251, 252, 253, 254
	telnetCommand                                = 255
)

// Serve starts the server's program.
func (ShellDialog) Serve(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	return rig.StartTelnetd(ctx, h)
}

// Login implements Dialog.
func (d ShellDialog) Login(c *rig.Conn) error {
	if _, err := d.readToPrompt(c); err != nil {
		return err
	}
	return d.run(c, "cd /usr/share; pwd", "/usr/share")
}

// Logout implements Dialog.
func (ShellDialog) Logout(*rig.Conn) error { return nil }

// Ask implements Dialog.
func (d ShellDialog) Ask(c *rig.Conn, n int) error {
	return d.run(c, "echo $((n += 1)) $PWD", fmt.Sprintf("%d /usr/share", n))
}

// run executes a command that prints one line.
func (d ShellDialog) run(c *rig.Conn, command, line string) error {
	if err := c.Send("%s\r", command); err != nil {
		return err
	}
	got, err := d.readToPrompt(c)
	if want := command + "\r\n" + line + "\r\n# "; err == nil && got != want {
		err = fmt.Errorf("the terminal shows %q, want %q", got, want)
	}
	return err
}

// readToPrompt returns the text up to the next prompt, including it.
func (d ShellDialog) readToPrompt(c *rig.Conn) (string, error) {
	var text []byte
	for !bytes.HasSuffix(text, []byte("# ")) {
		b, err := c.Reader.ReadByte()
		if b == telnetCommand {
			err = d.negotiate(c)
		} else {
			text = append(text, b)
		}
		if err != nil {
			return "", fmt.Errorf("after %q: %w", text, err)
		}
	}
	return string(text), nil
}

// negotiate reads the rest of a command about an option, and answers it. Only the server's echo is accepted.
func (ShellDialog) negotiate(c *rig.Conn) error {
	const echo, suppressGoAhead = 1, 3
	var command [2]byte
	if _, err := io.ReadFull(c.Reader, command[:]); err != nil {
		return err
	}
	verb, option := command[0], command[1]
	switch {
	case verb == telnetDo:
		verb = telnetWont
	case verb == telnetWill && (option == echo || option == suppressGoAhead):
		verb = telnetDo
	case verb == telnetWill:
		verb = telnetDont
	default:
		return nil
	}
	_, err := c.Write([]byte{telnetCommand, verb, option})
	return err
}
