package session

const refusedTLS JoinObstacle = "its server has refused STARTTLS"

// acceptStartTLS handles a successful STARTTLS. With tls.starttls, the command is added to the journal, so that a replay makes
// the joining server's re-encryptor complete the TLS handshake before the password is sent. It is treated as part of the login,
// because the server forgets any earlier EHLO.
func (s *Session) acceptStartTLS(e Exchange) {
	if !s.rules.startsTLS {
		s.Abandon(encrypted)
		return
	}
	s.extend(keyLogin, e)
}

// refuseStartTLS handles a failed STARTTLS by ruling out joins. A re-encryptor requires its server to have refused as many
// attempts as the client saw refused, and a replay cannot reproduce that.
func (s *Session) refuseStartTLS() {
	if s.rules.startsTLS {
		s.forbid(refusedTLS)
	}
}
