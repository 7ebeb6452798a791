package session

const refusedTLS JoinObstacle = "its server has refused STARTTLS"

// acceptStartTLS handles a STARTTLS that has succeeded. With tls.starttls, it enters the journal. Its replay makes the re-encryptor
// of a joining server shake hands before the password follows. It counts as a step of the login, because the server forgets
// the EHLO that came before it.
func (s *Session) acceptStartTLS(e Exchange) {
	if !s.rules.startsTLS {
		s.Abandon(encrypted)
		return
	}
	s.extend(keyLogin, e)
}

// refuseStartTLS handles a STARTTLS that has failed. A re-encryptor demands that its server has refused as many attempts as the
// client has seen refused, and no replay can bring that about.
func (s *Session) refuseStartTLS() {
	if s.rules.startsTLS {
		s.forbid(refusedTLS)
	}
}
