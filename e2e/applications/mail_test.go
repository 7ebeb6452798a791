package applications

import (
	"fmt"
	"os"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig/cert"
)

var mailRows = []row{
	{
		name: "SMTP", server: "sendmail", client: "Python's smtplib",
		use: "The client sends mails on one connection, and looks for each one in the servers' queues. The server or the gateway " +
			"is lost in the middle of a mail.",
		note: "both servers accept each unencrypted mail",
		limits: "While both servers are up, both queue an unencrypted mail. That suits servers that deliver to their own copies " +
			"of the mailboxes. Relays would send it twice, so use `legs: 1` for them. The servers see the virtual IP as the " +
			"sender: if they relay for this address, they are an open relay. With this file, a client's `STARTTLS` makes " +
			"the backup stale; see [SMTP with STARTTLS](#smtp-with-starttls).",
		config: "applications/smtp.yaml",
		killed: survives, serviced: survives, gatewayLost: survives,
		shared: sharing{script: "shared.py smtp", keys: []string{serialize}, use: "The clients send mails to one recipient."},
		script: "mails.py", service: serviceStateful(restoreNothing),
		start: func(t *trial, h *lab.Host) {
			t.startScript(h, 25, `D=$PWD H=$0; cd "$TESTDATA/../../parity"; . testdata/sendmail.sh`)
		},
	},
	{
		name: "SMTP with STARTTLS", server: "Postfix", client: "Python's smtplib",
		use: "The client starts TLS, checks that the servers refuse to relay for it, and then sends mails as for SMTP. The " +
			"servers have the settings of Debian's package, and each has its own self-signed certificate.",
		note: "both servers queue each mail; the gateway needs a certificate",
		limits: "Both servers queue a mail, as for SMTP. The gateway [terminates the connections](TLS.md#starttls), " +
			"so they end with it, even those that have not asked for TLS. The service cannot be stateful, so a server that " +
			"was away is used again, although it has missed mail.",
		config:   "applications/smtp-starttls.yaml",
		settings: "mynetworks = !10.9.0.100 10.9.0.0/24 127.0.0.0/8", settingsIn: "`main.cf`",
		killed: survives, serviced: survives, gatewayLost: reconnect,
		script:  "mails.py starttls",
		prepare: createMailCertificates,
		start:   startUnpacked("postfix.sh"),
	},
	{
		name: "IMAP", server: "Dovecot", client: "Python's imaplib",
		use: "The client logs in, selects its inbox, and reads mails. In the rolling restart, each server gets a copy of the " +
			"other server's mailboxes while the gateway holds all requests (a freeze).",
		note: "while the mailbox does not change",
		limits: "Both servers must give each mail the same UID, so begin with a copy that includes `dovecot-uidlist`. The gateway " +
			"must be able to read and repeat the login: it cannot with `STARTTLS`, or with a challenge such as CRAM-MD5. " +
			"A stateful service cannot have `tls.starttls`, so use a network that you trust, or the key `tls` at port 993.",
		config:   "applications/imap.yaml",
		settings: dovecotSettings, settingsIn: "`dovecot.conf`",
		killed: survives, serviced: survives, gatewayLost: survives,
		shared: sharing{
			script: "shared.py imap-flags", keys: []string{serialize},
			use: "The clients set and clear a flag of the same mail, and are told of each other's changes.",
		},
		script:  "imap_read.py",
		prepare: createMailboxes, start: startDovecot, service: serviceStateful(restoreMailboxes),
	},
	{
		name: "IMAP with new mail", server: "Dovecot", client: "Python's imaplib",
		use:  "The client waits in `IDLE`. A mail arrives at both servers, and the client fetches it and marks it as seen.",
		note: "both servers must get the same mails in the same order",
		limits: "The gateway cannot add a restarted server to a connection whose mailbox has changed since its `SELECT`, " +
			"because that server would not know what the client was told. So `sttcp server ready` closes such a connection. A " +
			"client that stays in `IDLE` delays `sttcp service freeze`. If a mail reaches one server much later than the other, " +
			"the responses differ, and the gateway no longer fails over to the backup.",
		config:   "applications/imap.yaml",
		settings: dovecotSettings, settingsIn: "`dovecot.conf`",
		killed: survives, serviced: reconnect, gatewayLost: survives,
		shared: sharing{
			script: "shared.py imap-appends", keys: []string{serialize},
			use: "The clients append mails to one mailbox, and must get each UID once.",
		},
		script:  "imap_idle.py",
		prepare: createMailboxes, start: startDovecot, service: serviceStateful(restoreMailboxes),
	},
}

// createMailCertificates gives the gateway and each server a self-signed certificate, and lists those of the servers in a file.
func createMailCertificates(t *trial) {
	t.Must(cert.New("mail").Write(t.Lab.Dir + "/mail"))
	var listed []byte
	for _, h := range []*lab.Host{t.s1, t.s2} {
		t.Must(os.MkdirAll(h.File("server"), 0o755))
		t.Must(cert.New(h.Name).Write(h.File("server/own")))
		own, err := os.ReadFile(h.File("server/own.pem"))
		t.Must(err)
		listed = append(listed, own...)
	}
	t.write(t.Lab.Dir+"/servers.pem", string(listed))
}

const dovecotSettings = `ssl = no
disable_plaintext_auth = no`

// maildir returns the directory of a server's only mailbox.
func maildir(h *lab.Host) string { return h.File("server/maildir") }

// createMailboxes gives both servers the same mailbox with three mails.
func createMailboxes(t *trial) {
	for _, h := range []*lab.Host{t.s1, t.s2} {
		t.write(maildir(h)+"/dovecot-uidlist", "3 V1700000000 N1\n")
		for n := 1; n <= 3; n++ {
			t.write(fmt.Sprintf("%s/cur/%d.mail:2,S", maildir(h), 1700000000+n), fmt.Sprintf("Subject: %d\r\n\r\nHello\r\n", n))
		}
		t.run(h, "sh", "-ec", `mkdir "$0/new" "$0/tmp"; chown -R nobody: "$0"`, maildir(h))
	}
}

func startDovecot(t *trial, h *lab.Host) {
	t.startScript(h, 143, `cat >dovecot.conf <<END
$SETTINGS
protocols = imap
listen = *
state_dir = $PWD/state
log_path = /dev/stderr
mail_location = maildir:$PWD/maildir
passdb {
  driver = static
  args = password=secret
}
userdb {
  driver = static
  args = uid=nobody gid=nogroup home=$PWD/maildir
}
END
exec dovecot -F -c dovecot.conf`)
}

func restoreMailboxes(t *trial, server, other *lab.Host, freeze func()) {
	freeze()
	t.Must(os.RemoveAll(maildir(server)))
	t.run(server, "cp", "-a", maildir(other), maildir(server))
	startDovecot(t, server)
}
