package ftpproxy

import (
	"crypto/tls"
	"io"
	"testing"

	"sttcp/configs"
	"sttcp/proxy/termination/ftpproxy/wire"
)

func TestLoginWithoutCertificate(t *testing.T) {
	b := newFixture(t)
	b.handler = New(b, nil, configs.TLSOptions{})
	b.connect().talk("", "220", "AUTH TLS", "502", "AUTH SSL", "502", "USER alice", "530", "PASS secret", "530", "NOOP", "200")
	b.connect().talk("", "220", "USER bob", "331", "AUTH TLS", "502", "PASS secret", "530")
	if b.servers[0].hasSeen("USER alice") || b.servers[0].hasSeen("PASS secret") {
		t.Error("the login has reached the server in the clear")
	}

	b.logIn().store("a client that does not ask")
	b.connect().talk("", "220", "AUTH GSSAPI", "502", "USER alice", "331", "PASS sesame", "230")
	b.atBoth("AUTH", "500 This server has no certificate either.")
	b.connect().talk("", "220", "AUTH TLS", "500", "USER alice", "331", "PASS sesame", "230")
}

func TestDataConnectionNeedsTheSession(t *testing.T) {
	for name, c := range map[string]struct {
		takesTickets, isLegacy bool
		admitsStranger         bool
	}{
		"tickets":            {takesTickets: true},
		"no tickets":         {},
		"tickets, legacy":    {takesTickets: true, isLegacy: true},
		"no tickets, legacy": {isLegacy: true, admitsStranger: true},
	} {
		for _, servers := range []string{"plaintext", "TLS"} {
			t.Run(name+", "+servers, func(t *testing.T) {
				b := newFixture(t)
				b.handler.keys.LegacyAlgorithms = c.isLegacy
				if servers == "plaintext" {
					b.handler.keys.ServerCAs = nil
				}
				b.logIn().store("secret")
				u := b.logInWithTLS12(c.takesTickets)
				if c.takesTickets && u.fetch("226") != "secret" {
					t.Error("the client itself does not get the file")
				}
				if servers == "plaintext" && !c.takesTickets && !c.isLegacy {
					u.dial(1, u.passive())
					u.talk("RETR f", "522") // the transfer does not even begin
					return
				}
				u.tls = certificate.Client()
				got, _ := io.ReadAll(u.begin("RETR f"))
				if c.admitsStranger {
					u.talk("", "226")
				} else {
					u.talk("", "522")
				}
				if len(got) > 0 != c.admitsStranger {
					t.Errorf("a data connection without the session reads %q", got)
				}
			})
		}
	}
}

// logInWithTLS12 returns a session with encrypted data connections.
func (f *fixture) logInWithTLS12(takesTickets bool) *user {
	config := certificate.Client()
	config.MaxVersion = tls.VersionTLS12
	config.SessionTicketsDisabled = !takesTickets
	config.ClientSessionCache = tls.NewLRUClientSessionCache(1)
	u := f.beginLogin(config, "alice")
	u.finishLogin()
	return u
}

// beginLogin returns an encrypted session that has named its user.
func (f *fixture) beginLogin(config *tls.Config, name string) *user {
	u := f.connect()
	u.talk("", "220", "AUTH TLS", "234")
	u.tls = config
	u.controlConn = newControlConn(tls.Client(u.Conn, u.tls), (*wire.Reader).Reply)
	u.talk("USER "+name, "331")
	return u
}

func (u *user) finishLogin() { u.talk("PASS sesame", "230", "PBSZ 0", "200", "PROT P", "200") }
