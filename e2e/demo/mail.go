package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"net/smtp"
	"os"
	"path/filepath"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

const mailIntro = `MAIL (protocol: smtp, stateful: true). Two sendmail servers have separate queues, and each mail reaches both.

`

// The two parts of the mail's body, between which a server dies.
const firstLine, secondLine = "This line was sent before the kill,\n", "and this one after it.\n"

// showMail shows a mail that survives its server.
func showMail(ctx context.Context) error {
	fmt.Print(mailIntro)
	service := rig.Service{Name: "mail", Ports: "25", Extra: "protocol: smtp\nstateful: true"}
	return showApart(ctx, service, startSendmail, (*stage).sendMail)
}

// startSendmail starts the sendmail that `make demo` has unpacked. Installing it would remove the machine's own mail server.
func startSendmail(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	top, err := os.Getwd()
	if err != nil {
		return nil, err
	}
	const script = `D=$PWD H=$0 SENDMAIL_ROOT=$TOP/bin/unpacked/sendmail; cd "$TOP/e2e/parity"; . testdata/sendmail.sh`
	return rig.StartScript(ctx, h, 25, script, "TOP="+top)
}

// sendMail kills the primary in the middle of a mail, and looks for the mail on the other server.
func (s *stage) sendMail() error {
	c, err := s.dial(s.ctx, netip.AddrPortFrom(lab.VIP4, 25))
	if err != nil {
		return err
	}
	client, err := smtp.NewClient(c, "mail")
	if err != nil {
		return err
	}
	if err := errors.Join(client.Mail("sender@example.org"), client.Rcpt("recipient@example.net")); err != nil {
		return err
	}
	body, err := client.Data()
	if err != nil {
		return err
	}
	_, err = io.WriteString(body, "Subject: demo\n\n"+firstLine)
	if err = errors.Join(err, client.Text.W.Flush()); err != nil {
		return err
	}
	primary, err := s.killPrimary("mail")
	if err != nil {
		return err
	}
	fmt.Printf("  -- sendmail on the primary %s is killed in the middle of a mail --\n", primary)
	_, err = io.WriteString(body, secondLine)
	if err = errors.Join(err, body.Close()); err != nil {
		return err
	}
	if err := checkQueue(s.Lab.Host(rig.OtherServer(primary))); err != nil {
		return err
	}
	fmt.Print("The mail was accepted, and the other server has queued all of it.\n\n")
	return client.Quit()
}

// checkQueue returns an error unless a server's queue has exactly one mail, with the whole body.
func checkQueue(h *lab.Host) error {
	bodies, _ := filepath.Glob(h.File("server/*.mail/queue/df*")) // fails only for a malformed pattern
	if len(bodies) != 1 {
		return fmt.Errorf("%s has queued %d mails", h.Name, len(bodies))
	}
	body, err := os.ReadFile(bodies[0])
	if err == nil && string(body) != firstLine+secondLine {
		err = fmt.Errorf("%s has queued %q", h.Name, body)
	}
	return err
}
