package ftpproxy

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"slices"
)

// ticketIssuer makes the session tickets of one FTP session. Each ticket names the TLS client that it was issued to, and a data
// connection can resume only with a ticket of the control connection's client.
//
// A control connection that itself resumes belongs to the same client as its ticket. rclone needs that, because its parallel sessions
// share one cache of tickets.
type ticketIssuer struct {
	service *tls.Config // has the keys that encrypt the tickets
	client  []byte      // a random name
}

func newTicketIssuer(service *tls.Config) *ticketIssuer {
	return &ticketIssuer{service, []byte(rand.Text())}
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
				t.client = slices.Concat(offered.Extra...)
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
			if session == nil || !bytes.Equal(slices.Concat(session.Extra...), t.client) {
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

func (t *ticketIssuer) issue(state tls.ConnectionState, session *tls.SessionState) ([]byte, error) {
	session.Extra = [][]byte{t.client}
	return t.service.EncryptTicket(state, session)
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
