package ftpproxy

import (
	"crypto/rand"
	"crypto/tls"
	"net/netip"
	"slices"
	"sync"
	"time"

	"sttcp/proxy/support/ascii"
)

// This file decides whether a data connection comes from the owner of its control connection. The proof is a TLS session ticket.
//
// Clients with parallel sessions have one cache of tickets, so a data connection often presents the ticket of another session. That
// session has the same owner if it has resumed from the same first handshake, as with rclone, or if it has logged in to the same account,
// as with curl --parallel.

// siblingLoginTimeout limits the wait for the login of the session whose ticket a data connection presents.
const siblingLoginTimeout = 5 * time.Second

// anonymousUsers are the names under which anybody can log in.
var anonymousUsers = []string{"ANONYMOUS", "FTP"}

// account is a user together with the client's address. The zero value is not an account.
type account struct {
	from netip.Addr
	user string
}

// ticketIssuer makes and checks the tickets of one session.
type ticketIssuer struct {
	service *tls.Config // for all clients of the service; it has the keys of the tickets
	open    *sync.Map   // the issuers of the service's open sessions, by name
	name    string      // random
	origin  string      // the name of the session with the full handshake, from which this session has resumed; else name

	account    account       // valid when loginEnded is closed
	loginEnded chan struct{} // closed by endLogin
	endLogin   func()
}

// newTicketIssuer returns the issuer for a session that is about to start TLS. The caller must call close.
func newTicketIssuer(service *tls.Config, open *sync.Map) *ticketIssuer {
	name := rand.Text()
	t := &ticketIssuer{service: service, open: open, name: name, origin: name, loginEnded: make(chan struct{})}
	t.endLogin = sync.OnceFunc(func() { close(t.loginEnded) })
	open.Store(name, t)
	return t
}

func (t *ticketIssuer) close() {
	t.open.Delete(t.name)
	t.endLogin()
}

// recordLogin records the session's successful login. Call it at most once.
func (t *ticketIssuer) recordLogin(from netip.Addr, user string) {
	if !slices.Contains(anonymousUsers, ascii.ToUpper(user)) {
		t.account = account{from, user}
	}
	t.endLogin()
}

// forControl returns the configuration for the control connection.
func (t *ticketIssuer) forControl() *tls.Config {
	var offered *tls.SessionState // anybody can replay a ticket, so it counts only if the connection has resumed
	return t.configure(func(config *tls.Config) {
		config.UnwrapSession = func(ticket []byte, state tls.ConnectionState) (_ *tls.SessionState, err error) {
			offered, err = t.service.DecryptTicket(ticket, state)
			return offered, err
		}
		config.WrapSession = func(state tls.ConnectionState, session *tls.SessionState) ([]byte, error) {
			if state.DidResume {
				_, t.origin = issuerOf(offered)
			}
			return t.issue(state, session)
		}
	})
}

// forData returns the configuration for the data connections. Only a connection that has resumed receives a valid ticket. Otherwise
// an attacker who was rejected could resume on the next attempt, and pass for the client.
func (t *ticketIssuer) forData() *tls.Config {
	return t.configure(func(config *tls.Config) {
		config.UnwrapSession = func(ticket []byte, state tls.ConnectionState) (*tls.SessionState, error) {
			session, err := t.service.DecryptTicket(ticket, state)
			if session == nil || !t.hasSameOwner(issuerOf(session)) {
				return nil, err
			}
			return session, nil
		}
		config.WrapSession = func(state tls.ConnectionState, session *tls.SessionState) ([]byte, error) {
			if !state.DidResume {
				return []byte("void"), nil // crypto/tls cannot omit the ticket at this point
			}
			return t.issue(state, session)
		}
	})
}

// hasSameOwner reports whether another session belongs to this session's client. It may wait for the other session's login.
func (t *ticketIssuer) hasSameOwner(name, origin string) bool {
	if origin == t.origin {
		return true
	}
	found, isOpen := t.open.Load(name)
	if !isOpen || t.account == (account{}) {
		return false
	}
	other := found.(*ticketIssuer)
	select {
	case <-other.loginEnded:
		return other.account == t.account
	case <-time.After(siblingLoginTimeout):
		return false
	}
}

func (t *ticketIssuer) issue(state tls.ConnectionState, session *tls.SessionState) ([]byte, error) {
	session.Extra = [][]byte{[]byte(t.name), []byte(t.origin)}
	return t.service.EncryptTicket(state, session)
}

// issuerOf returns the name and the origin of the issuer that has made a ticket.
func issuerOf(session *tls.SessionState) (name, origin string) {
	return string(session.Extra[0]), string(session.Extra[1])
}

// configure returns a changed copy of the service's configuration. The change also applies to the variant with ALPN.
func (t *ticketIssuer) configure(change func(*tls.Config)) *tls.Config {
	config := t.service.Clone()
	change(config)
	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		withALPN, err := t.service.GetConfigForClient(hello)
		if withALPN != nil {
			withALPN = withALPN.Clone()
			change(withALPN)
		}
		return withALPN, err
	}
	return config
}
