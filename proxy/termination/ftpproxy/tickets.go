package ftpproxy

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"encoding/binary"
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
// as with curl --parallel. After a reload, that session may belong to another worker. So all workers have the same keys, and a ticket
// names the account if the session has one.

// siblingLoginTimeout limits the wait for the login of the session whose ticket a data connection presents.
const siblingLoginTimeout = 5 * time.Second

// anonymousUsers are the names under which anybody can log in.
var anonymousUsers = []string{"ANONYMOUS", "FTP"}

// account is the hash of a user's name and the client's address. The empty string is not an account.
type account string

// ticketOwner is what a ticket says about the session that has issued it.
type ticketOwner struct {
	name    string  // random
	origin  string  // the name of the session with the full handshake, from which this session has resumed; else name
	account account // before the login: that of the session from which this session has resumed
}

// ticketIssuer makes and checks the tickets of one session.
type ticketIssuer struct {
	handler    *Handler
	owner      ticketOwner   // other sessions may read it when loginEnded is closed
	usedKeys   [][32]byte    // the keys of the session's tickets, which stay valid for as long as the session lasts
	loginEnded chan struct{} // closed by endLogin
	endLogin   func()
}

// newTicketIssuer returns the issuer for a session that is about to start TLS. The caller must call close.
func newTicketIssuer(h *Handler) *ticketIssuer {
	name := rand.Text()
	t := &ticketIssuer{handler: h, owner: ticketOwner{name: name, origin: name}, loginEnded: make(chan struct{})}
	t.endLogin = sync.OnceFunc(func() { close(t.loginEnded) })
	h.issuers.Store(name, t)
	return t
}

func (t *ticketIssuer) close() {
	t.handler.issuers.Delete(t.owner.name)
	t.endLogin()
}

// recordLogin records the session's successful login. Call it at most once.
func (t *ticketIssuer) recordLogin(from netip.Addr, user string) {
	t.owner.account = ""
	if !slices.Contains(anonymousUsers, ascii.ToUpper(user)) {
		sum := sha256.Sum256([]byte(from.String() + " " + user))
		t.owner.account = account(sum[:])
	}
	t.endLogin()
}

// forControl returns the configuration for the control connection.
func (t *ticketIssuer) forControl() *tls.Config {
	var offered *tls.SessionState // anybody can replay a ticket, so it counts only if the connection has resumed
	return t.configure(func(config *tls.Config) {
		config.UnwrapSession = func(ticket []byte, state tls.ConnectionState) (_ *tls.SessionState, err error) {
			offered, err = t.decrypt(ticket, state)
			return offered, err
		}
		config.WrapSession = func(state tls.ConnectionState, session *tls.SessionState) ([]byte, error) {
			if state.DidResume {
				prev := ownerOf(offered)
				t.owner.origin, t.owner.account = prev.origin, prev.account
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
			session, err := t.decrypt(ticket, state)
			if session == nil || !t.hasSameOwner(ownerOf(session)) {
				return nil, err
			}
			return withDate(session, t.handler.now())
		}
		config.WrapSession = func(state tls.ConnectionState, session *tls.SessionState) ([]byte, error) {
			if !state.DidResume {
				return []byte("void"), nil // crypto/tls cannot omit the ticket at this point
			}
			return t.issue(state, session)
		}
	})
}

// hasSameOwner reports whether another session belongs to this session's client.
func (t *ticketIssuer) hasSameOwner(other ticketOwner) bool {
	switch own := t.owner.account; {
	case other.origin == t.owner.origin:
		return true
	case own == "":
		return false
	default:
		return other.account == own || t.accountOf(other.name) == own || t.accountOf(other.origin) == own
	}
}

// accountOf waits for the login of one of this worker's sessions, and returns its account, if there is any.
func (t *ticketIssuer) accountOf(name string) account {
	found, isOpen := t.handler.issuers.Load(name)
	if !isOpen {
		return ""
	}
	other := found.(*ticketIssuer)
	select {
	case <-other.loginEnded:
		return other.owner.account
	case <-time.After(siblingLoginTimeout):
		return ""
	}
}

// sharedKeys returns the service's keys for tickets, which all workers have. The first is today's.
func (t *ticketIssuer) sharedKeys() (keys [][32]byte, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), t.handler.service.LagLimit())
	defer cancel()
	secrets, err := t.handler.service.Locks().Secrets(ctx, t.handler.now())
	for _, secret := range secrets {
		keys = append(keys, sha256.Sum256(append(secret[:], t.handler.service.ServiceName()...)))
	}
	return keys, err
}

func (t *ticketIssuer) issue(state tls.ConnectionState, session *tls.SessionState) ([]byte, error) {
	keys, err := t.sharedKeys()
	if err != nil {
		return nil, err
	}
	if !slices.Contains(t.usedKeys, keys[0]) {
		t.usedKeys = append(t.usedKeys, keys[0])
	}
	session.Extra = [][]byte{[]byte(t.owner.name), []byte(t.owner.origin), []byte(t.owner.account)}
	return withKeys(keys[:1]).EncryptTicket(state, session)
}

// decrypt returns the session of a ticket, or nil if the ticket is not valid.
func (t *ticketIssuer) decrypt(ticket []byte, state tls.ConnectionState) (*tls.SessionState, error) {
	keys, err := t.sharedKeys()
	if err != nil {
		return nil, err
	}
	return withKeys(append(keys, t.usedKeys...)).DecryptTicket(ticket, state)
}

func withKeys(keys [][32]byte) *tls.Config {
	config := new(tls.Config)
	config.SetSessionTicketKeys(keys)
	return config
}

// ownerOf returns what issue has written into a ticket.
func ownerOf(session *tls.SessionState) ticketOwner {
	return ticketOwner{name: string(session.Extra[0]), origin: string(session.Extra[1]), account: account(session.Extra[2])}
}

// withDate returns a session with another time of creation. crypto/tls refuses a session after seven days, but many clients present
// their first ticket for as long as they are logged in. tls.SessionState describes the encoding, which is stable between Go versions.
func withDate(session *tls.SessionState, created time.Time) (*tls.SessionState, error) {
	const createdAt = 5 // after the version, the type and the cipher suite
	encoded, err := session.Bytes()
	if err != nil {
		return nil, err
	}
	binary.BigEndian.PutUint64(encoded[createdAt:], uint64(created.Unix()))
	return tls.ParseSessionState(encoded)
}

// configure returns a changed copy of the service's configuration. The change also applies to the variant with ALPN.
func (t *ticketIssuer) configure(change func(*tls.Config)) *tls.Config {
	config := t.handler.forClients.Clone()
	change(config)
	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		withALPN, err := t.handler.forClients.GetConfigForClient(hello)
		if withALPN != nil {
			withALPN = withALPN.Clone()
			change(withALPN)
		}
		return withALPN, err
	}
	return config
}
