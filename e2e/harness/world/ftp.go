package world

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"net/textproto"
	"strings"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
)

// FTPDialog downloads a file from vsftpd again and again. Its session is the login, the directory and the binary type.
type FTPDialog struct{ World *World }

var ftpFile = content.Content{Seed: 5, Size: 20 << 10}

// Serve starts the server's program.
func (d FTPDialog) Serve(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	root := h.File("ftp")
	if err := ftpFile.WriteFile(root + "/pub/deep/file"); err != nil {
		return nil, err
	}
	return rig.StartVsftpd(ctx, h, root)
}

// Command sends a command, and returns the text of the reply, which must have this code.
func (d FTPDialog) Command(c *rig.Conn, command string, code int) (string, error) {
	if err := c.Send("%s\r", command); err != nil {
		return "", err
	}
	return d.Reply(c, code)
}

// Reply reads a reply, which must have this code, and returns its text.
func (d FTPDialog) Reply(c *rig.Conn, code int) (string, error) {
	_, text, err := textproto.NewReader(c.Reader).ReadResponse(code)
	if err != nil {
		return "", fmt.Errorf("wait for reply %d: %w", code, err)
	}
	return text, nil
}

// Login implements Dialog.
func (d FTPDialog) Login(c *rig.Conn) error {
	if _, err := d.Reply(c, 220); err != nil {
		return err
	}
	for _, step := range []struct {
		command string
		code    int
	}{{"USER anonymous", 331}, {"PASS guest", 230}, {"CWD pub", 250}, {"CWD deep", 250}, {"TYPE I", 200}} {
		if _, err := d.Command(c, step.command, step.code); err != nil {
			return err
		}
	}
	return nil
}

// Logout implements Dialog.
func (d FTPDialog) Logout(c *rig.Conn) error {
	_, err := d.Command(c, "QUIT", 221)
	return err
}

// Ask implements Dialog.
func (d FTPDialog) Ask(c *rig.Conn, _ int) error {
	data, err := d.DialData(c)
	if err != nil {
		return err
	}
	defer func() { _ = data.Close() }()
	text, err := d.Command(c, "RETR file", 150)
	if err != nil {
		return err
	}
	if !strings.Contains(text, "BINARY") {
		return fmt.Errorf("the server has another type: %s", text)
	}
	if err := errors.Join(ftpFile.Check(data), data.HangUp()); err != nil {
		return fmt.Errorf("download: %w", err)
	}
	_, err = d.Reply(c, 226)
	return err
}

// EnterPassive asks for passive mode, and returns the address for the data connection.
func (d FTPDialog) EnterPassive(c *rig.Conn) (netip.AddrPort, error) {
	if LocalAddress(c).Is6() {
		return d.enterExtendedPassive(c)
	}
	text, err := d.Command(c, "PASV", 227)
	if err != nil {
		return netip.AddrPort{}, err
	}
	var ip [4]byte
	var high, low uint16
	if _, err := fmt.Sscanf(text, "Entering Passive Mode (%d,%d,%d,%d,%d,%d)", &ip[0], &ip[1], &ip[2], &ip[3], &high, &low); err != nil {
		return netip.AddrPort{}, fmt.Errorf("read %q: %w", text, err)
	}
	return netip.AddrPortFrom(netip.AddrFrom4(ip), high<<8|low), nil
}

// enterExtendedPassive is EnterPassive by RFC 2428.
func (d FTPDialog) enterExtendedPassive(c *rig.Conn) (netip.AddrPort, error) {
	text, err := d.Command(c, "EPSV", 229)
	if err != nil {
		return netip.AddrPort{}, err
	}
	var port uint16
	if _, err := fmt.Sscanf(text, "Entering Extended Passive Mode (|||%d|)", &port); err != nil {
		return netip.AddrPort{}, fmt.Errorf("read %q: %w", text, err)
	}
	return netip.AddrPortFrom(netip.MustParseAddrPort(c.RemoteAddr().String()).Addr(), port), nil
}

// DialData opens a data connection in passive mode.
func (d FTPDialog) DialData(c *rig.Conn) (*rig.Conn, error) {
	address, err := d.EnterPassive(c)
	if err != nil {
		return nil, err
	}
	data, err := rig.Dial(d.World.Ctx, d.World.Lab.Host(ClientHost), address)
	if err != nil {
		return nil, err
	}
	return data, data.SetDeadline(time.Now().Add(Patience))
}
