package ftpproxy

import (
	"crypto/tls"
	"io"
	"testing"
	"time"
)

// forEachVersion runs a test for TLS 1.2 and 1.3, with plaintext servers. Each result of newClient has its own cache of tickets.
func forEachVersion(t *testing.T, test func(t *testing.T, b *fixture, newClient func() *tls.Config)) {
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		t.Run(tls.VersionName(version), func(t *testing.T) {
			b := newFixture(t)
			b.handler.keys.ServerCAs = nil
			b.logIn().store("secret")
			test(t, b, func() *tls.Config {
				config := certificate.Client()
				config.MaxVersion, config.ClientSessionCache = version, tls.NewLRUClientSessionCache(1)
				return config
			})
		})
	}
}

// TestSessionsResumeEachOther imitates rclone, whose sessions have one cache of tickets.
func TestSessionsResumeEachOther(t *testing.T) {
	forEachVersion(t, func(t *testing.T, b *fixture, newClient func() *tls.Config) {
		shared := newClient()
		first := b.beginLogin(shared, "anonymous")
		first.finishLogin()
		second := b.beginLogin(shared, "anonymous")
		second.finishLogin()
		for _, u := range []*user{first, second, first} {
			if got := u.fetch("226"); got != "secret" {
				t.Errorf("a session reads %q", got)
			}
		}
	})
}

// TestTicketOfOtherSession presents the ticket of a session that has had a full handshake, as curl --parallel does. That session
// logs in only during the transfer.
func TestTicketOfOtherSession(t *testing.T) {
	for name, c := range map[string]struct{ user, otherUser, want string }{
		"same user":  {"alice", "alice", "226"},
		"other user": {"alice", "bob", "522"},
		"anonymous":  {"Anonymous", "Anonymous", "522"},
	} {
		t.Run(name, func(t *testing.T) {
			forEachVersion(t, func(t *testing.T, b *fixture, newClient func() *tls.Config) {
				u := b.beginLogin(newClient(), c.user)
				u.finishLogin()
				other := b.beginLogin(newClient(), c.otherUser)
				u.tls = other.tls
				data := u.begin("RETR f")
				time.AfterFunc(100*time.Millisecond, func() { other.send("PASS sesame") })
				got, _ := io.ReadAll(data) // a refusal is a reset
				u.talk("", c.want)
				other.talk("", "230")
				if len(got) > 0 != (c.want == "226") {
					t.Errorf("the data connection reads %q", got)
				}
			})
		})
	}
}

// TestTicketWithoutLogin presents the ticket of a stranger, who only knows the user's name.
func TestTicketWithoutLogin(t *testing.T) {
	forEachVersion(t, func(t *testing.T, b *fixture, newClient func() *tls.Config) {
		u := b.beginLogin(newClient(), "alice")
		u.finishLogin()
		stranger := b.beginLogin(newClient(), "alice")
		u.tls = stranger.tls
		time.AfterFunc(100*time.Millisecond, stranger.kill)
		if got := u.fetch("522"); got == "secret" {
			t.Error("the stranger has read the file")
		}
	})
}
