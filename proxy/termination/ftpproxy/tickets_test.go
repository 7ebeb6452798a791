package ftpproxy

import (
	"crypto/tls"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/proxy/termination/keys"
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

// reload replaces the handler, as a reload replaces the worker. Open sessions keep the previous one.
func (f *fixture) reload() {
	f.handler = New(f, &keys.TLS{Certificates: f.handler.keys.Certificates}, configs.TLSOptions{StartTLS: true})
}

// TestSessionsOfTwoWorkers imitates rclone. Its first two sessions begin at the same time, so neither resumes the other.
func TestSessionsOfTwoWorkers(t *testing.T) {
	forEachVersion(t, func(t *testing.T, b *fixture, newClient func() *tls.Config) {
		shared := newClient()
		first, second := b.beginLogin(newClient(), "alice"), b.beginLogin(shared, "alice")
		first.finishLogin()
		second.finishLogin()
		first.tls = shared
		b.reload()
		third := b.beginLogin(shared, "alice")
		third.finishLogin()
		for _, u := range []*user{first, third, second, third, first} {
			u.store("today")
		}

		stranger := b.beginLogin(newClient(), "bob")
		stranger.finishLogin()
		stranger.fetch("226")
		first.tls = stranger.tls
		if got := first.fetch("522"); got == "today" {
			t.Error("the ticket of another user reads the file")
		}
	})
}

// firstTicket is the cache of a client that presents the ticket of its control connection for as long as it is logged in.
type firstTicket struct {
	atomic.Pointer[tls.ClientSessionState]
}

func (c *firstTicket) Get(string) (*tls.ClientSessionState, bool) { return c.Load(), c.Load() != nil }
func (c *firstTicket) Put(_ string, ticket *tls.ClientSessionState) {
	c.CompareAndSwap(nil, ticket)
}

// TestSessionOutlivesItsKey checks that the keys change daily, and that only a ticket's own session accepts it after a week.
func TestSessionOutlivesItsKey(t *testing.T) {
	forEachVersion(t, func(t *testing.T, b *fixture, newClient func() *tls.Config) {
		var days atomic.Int64
		b.handler.now = func() time.Time { return time.Now().AddDate(0, 0, int(days.Load())) }
		b.handler.forClients.Time = b.handler.now
		config := newClient()
		config.ClientSessionCache = new(firstTicket)
		u := b.beginLogin(config, "alice")
		u.finishLogin()
		for range 10 {
			days.Add(1)
			u.store("today")
		}
		later := b.beginLogin(newClient(), "alice")
		later.finishLogin()
		later.tls = config
		later.fetch("522")
	})
}

// TestUploadRenewsTicketOfServer checks that a session which only uploads does not keep the server's first ticket until it expires.
func TestUploadRenewsTicketOfServer(t *testing.T) {
	b := newFixture(t)
	var days atomic.Int64
	for _, s := range b.servers {
		s.tls.Time = func() time.Time { return time.Now().AddDate(0, 0, int(days.Load())) }
	}
	u := b.logInWithTLS12(true)
	for range 4 {
		u.store("today")
		days.Add(5)
	}
	b.check("today", 0, 1)
}
