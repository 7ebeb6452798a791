package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

const ftpIntro = `FTP (protocol: ftp, legs: 2). Two vsftpd servers have separate disks, and each upload reaches both.

`

var ftp world.FTPDialog

// showFTP shows an upload that survives its server.
func showFTP(ctx context.Context) error {
	fmt.Print(ftpIntro)
	service := rig.Service{Name: "files", Ports: "21", Extra: "protocol: ftp\nlegs: 2"}
	return showApart(ctx, service, rig.StartWritableVsftpd, (*stage).storeAndFetch)
}

// storeAndFetch uploads the file while a server dies, and downloads it in the same session.
func (s *stage) storeAndFetch() error {
	c, err := s.dial(s.ctx, netip.AddrPortFrom(lab.VIP4, 21))
	if err != nil {
		return err
	}
	if _, err := ftp.Reply(c, 220); err != nil {
		return err
	}
	for _, step := range []struct {
		command string
		code    int
	}{{"USER anonymous", 331}, {"PASS guest", 230}, {"TYPE I", 200}} {
		if _, err := ftp.Command(c, step.command, step.code); err != nil {
			return err
		}
	}
	if err := s.transfer(c, "STOR up/file", s.uploadAndKill); err != nil {
		return fmt.Errorf("upload: %w", err)
	}
	if err := s.transfer(c, "RETR up/file", func(data *rig.Conn) error { return file.Check(data) }); err != nil {
		return fmt.Errorf("download: %w", err)
	}
	fmt.Print("The upload has succeeded. The same session has downloaded the file again, and every byte was right.\n\n")
	return nil
}

// transfer runs a command in passive mode, and lets use read or write its data connection.
func (s *stage) transfer(c *rig.Conn, command string, use func(data *rig.Conn) error) error {
	address, err := ftp.EnterPassive(c)
	if err != nil {
		return err
	}
	data, err := s.dial(s.ctx, address)
	if err != nil {
		return err
	}
	if _, err := ftp.Command(c, command, 150); err != nil {
		return err
	}
	if err := errors.Join(use(data), data.Close()); err != nil {
		return err
	}
	_, err = ftp.Reply(c, 226)
	return err
}

// uploadAndKill sends the file, and kills the session's primary halfway.
func (s *stage) uploadAndKill(data *rig.Conn) error {
	source := file.Reader()
	sent, err := io.CopyN(data, source, file.Size/2)
	if err != nil {
		return err
	}
	primary, err := s.killPrimary("files")
	if err != nil {
		return err
	}
	fmt.Printf("  -- vsftpd on the primary %s is killed when the client has sent %s of %s --\n", primary, mebibytes(sent), mebibytes(file.Size))
	_, err = io.Copy(data, source)
	return err
}
