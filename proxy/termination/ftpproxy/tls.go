package ftpproxy

import (
	"crypto/tls"
	"slices"
	"time"

	"sttcp/proxy/support/ascii"
	"sttcp/proxy/termination/ftpproxy/wire"
	"sttcp/proxy/termination/tlsproxy"
)

// explicitPort is the port at which a server starts in plaintext, even if the clients use implicit FTPS.
const explicitPort = 21

const (
	noCertificate wire.Reply = "502 The gateway has no certificate."
	// lftp silently retries a login after a 421, and after a 530 with words such as "too many" or "later".
	needsCertificate wire.Reply = "530 The server offers TLS, but its gateway has no certificate, so your password would not be encrypted."
	needsSession     wire.Reply = "522 The data connection must resume the TLS session of the control connection."
)

var authTLS = wire.Command{Verb: "AUTH", Argument: "TLS"}

// tlsMechanisms are the arguments of AUTH that mean TLS. All but the first are older than RFC 4217.
var tlsMechanisms = []string{"TLS", "TLS-C", "TLS-P", "SSL"}

// secure executes AUTH, PBSZ and PROT (RFC 4217).
func (s *session) secure(c wire.Command) wire.Reply {
	c.Argument = ascii.ToUpper(c.Argument)
	switch {
	case s.keys == nil && c.Verb == "AUTH":
		return s.declineTLS(c)
	case s.keys == nil:
		return noCertificate
	case c.Verb == "AUTH":
		return s.agreeToTLS(c.Argument)
	case s.tls == nil:
		return badSequence
	case c.Verb == "PROT" && c.Argument != "C" && c.Argument != "P":
		return "536 Only PROT C and PROT P are supported."
	}
	reply := accepted
	if s.encryptsForServers() {
		reply = s.set(c)
	}
	if c.Verb == "PROT" && reply.IsPositive() {
		s.isPrivate = c.Argument == "P"
	}
	return reply
}

// declineTLS executes AUTH in a service without tls. Most clients continue in the clear after any refusal, so the session must not
// log in if a direct connection would have been encrypted. Only the server's reply to AUTH shows that: Pure-FTPd lists the command
// in FEAT even if it has no certificate.
func (s *session) declineTLS(c wire.Command) wire.Reply {
	if s.isLoggedIn || s.isDowngraded || !slices.Contains(tlsMechanisms, c.Argument) {
		return noCertificate
	}
	return s.atPrimary(func(l *leg) wire.Reply {
		if reply := l.askFinal(c.String()); !reply.IsPositive() {
			return reply
		}
		l.drop() // the server now awaits a handshake
		s.isDowngraded = true
		return noCertificate
	})
}

// refuseDowngradedLogin answers a login command after declineTLS has withheld the server's TLS.
func (s *session) refuseDowngradedLogin() wire.Reply {
	s.warn("an FTP login is refused, because the client and the server would use TLS, but the service has no certificate",
		"client", s.realClient.From, "remedy", "give the service tls and tls.servers (docs/FTP.md)")
	return needsCertificate
}

// bypassesCertificate reports whether a command would let a client work in the clear, although tls.clients requires a certificate.
func (s *session) bypassesCertificate(c wire.Command) bool {
	isRequired := s.keys != nil && s.keys.ClientAuth == tls.RequireAndVerifyClientCert
	return isRequired && s.tls == nil && !slices.Contains([]string{"FEAT", "HOST", "NOOP", "QUIT"}, c.Verb)
}

// agreeToTLS executes AUTH. Nothing that arrived in the clear may be treated as encrypted: neither a command that follows AUTH
// (CVE-2011-0411), nor an earlier USER (RFC 2228, 3).
func (s *session) agreeToTLS(mechanism string) wire.Reply {
	protectsData := mechanism == "SSL" || mechanism == "TLS-P"
	switch {
	case s.tls != nil, s.isLoggedIn:
		return badSequence
	case !slices.Contains(tlsMechanisms, mechanism):
		return "504 Use AUTH TLS."
	case s.client.reader.HasMore():
		return "421 Plaintext followed AUTH."
	}
	if s.user != "" {
		s.user = ""
		s.wasRefused = false
		s.journal.removeLogin()
		s.legs[s.order[0]].drop()
	}
	reply := wire.Reply("234 Begin the TLS handshake.")
	if s.encryptsForServers() {
		reply = s.set(authTLS)
	}
	s.isPrivate = protectsData && reply.IsPositive()
	return reply
}

// startTLS performs the TLS handshake with the client.
func (s *session) startTLS() error {
	s.tickets = newTicketIssuer(s.Handler)
	encrypted, hello, err := tlsproxy.Accept(s.ctx, s.owner, s.tickets.forControl())
	if err != nil {
		return err
	}
	s.tls = s.tickets.forData()
	s.cannotResume = !tlsproxy.CanResume(encrypted, hello)
	s.client = newControlConn(encrypted, (*wire.Reader).Command)
	return nil
}

// needsResumption reports whether the client's data connections must resume the TLS session of its control connection.
func (s *session) needsResumption() bool {
	return s.isPrivate && (!s.cannotResume || !s.keys.LegacyAlgorithms)
}

// refuses reports whether the gateway itself refuses a request's data connection. With tls.servers, the servers decide; see
// encryptData.
func (s *session) refuses(r *transferRequest) bool { return r.lacksSession && !s.encryptsForServers() }

// isSureToBeRefused reports whether the gateway would refuse any data connection of this client, so that the transfer need not begin.
func (s *session) isSureToBeRefused() bool {
	return s.needsResumption() && s.cannotResume && !s.encryptsForServers()
}

// refuseStranger returns the reply for a failed transfer whose data connection has not resumed the TLS session, and logs the remedy.
// With tls.servers, the servers have decided, and their reply stands.
func (s *session) refuseStranger(reply wire.Reply) wire.Reply {
	remedy := "a client that never resumes, such as Python's ftplib, needs tls.servers and servers that permit it (docs/FTP.md)"
	if s.cannotResume {
		remedy = "tls.legacy_algorithms: true admits clients that resume only by a session ID, such as curl with TLS 1.2 (docs/FTP.md)"
	}
	s.warn("an FTP transfer is refused, because its data connection does not resume the TLS session", "client", s.realClient.From,
		"remedy", remedy)
	if s.encryptsForServers() || reply == wire.Lost {
		return reply
	}
	return needsSession
}

func (s *session) startImplicitTLS() error {
	s.isPrivate = true
	if s.encryptsForServers() {
		s.journal.keep(authTLS)
	}
	return s.startTLS()
}

// protectByDefault tells the servers if the client encrypts its data connections without having sent PROT.
func (s *session) protectByDefault() {
	if s.isPrivate && s.encryptsForServers() {
		s.journal.keepDefault(wire.Command{Verb: "PBSZ", Argument: "0"})
		s.journal.keepDefault(wire.Command{Verb: "PROT", Argument: "P"})
	}
}

// startTLS performs the TLS handshake with the server, and drops the leg if it fails. The cache lets the data connections
// resume the leg's TLS session.
func (l *leg) startTLS() (ok bool) {
	defer l.await()()
	l.tls = l.keys.ForServers("")
	l.tls.ClientSessionCache = tls.NewLRUClientSessionCache(1)
	began := l.now()
	l.tls.Time = func() time.Time { return began } // crypto/tls would not offer a ticket after seven days
	encrypted := tls.Client(l.control.Conn, l.tls)
	if err := encrypted.HandshakeContext(l.ctx); err != nil {
		if l.ctx.Err() == nil {
			l.warn("cannot establish TLS with an FTP server", "error", err)
		}
		l.drop()
		return false
	}
	l.control = newControlConn(encrypted, (*wire.Reader).Reply)
	l.applied.keep(authTLS)
	return true
}
