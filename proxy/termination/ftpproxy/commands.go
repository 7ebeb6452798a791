package ftpproxy

import (
	"path"
	"slices"
	"strconv"
	"strings"

	"sttcp/proxy/termination/ftpproxy/wire"
)

const (
	accepted    wire.Reply = "200 OK."
	unsupported wire.Reply = "502 The gateway does not support this command."
	badSequence wire.Reply = "503 Bad sequence of commands."
)

// execute returns the final reply to a command, or wire.Lost if no server is left.
func (s *session) execute(c wire.Command) wire.Reply {
	switch kind := c.Kind(); {
	case kind == wire.Malformed, strings.Contains(c.Argument, "\r") && !s.allowsCR():
		return "500 The line is malformed or too long."
	case kind == wire.Unsupported:
		return unsupported
	case kind == wire.Security:
		return s.secure(c)
	case s.bypassesCertificate(c):
		return "534 The gateway requires TLS with a client certificate."
	case kind == wire.Login && s.isDowngraded:
		return s.refuseDowngradedLogin()
	case kind == wire.Login:
		return s.logIn(c)
	case kind == wire.Setting:
		return s.set(c)
	case kind == wire.Read:
		return s.read(c)
	case !s.isLoggedIn:
		return "530 Please log in with USER and PASS."
	case kind == wire.Unknown && s.isMirrored():
		// ProFTPD closes the session when it receives GET. That would look like the loss of all servers during a write, which makes a
		// server stale.
		return "500 The gateway does not know this command."
	case s.isOnlyEPSV && (kind == wire.Active || c.Verb == "PASV"):
		return badSequence
	}
	return s.executeForUser(c)
}

// allowsCR reports whether the primary treats a CR as part of a file name. A server that ends the line there would reply twice,
// and the gateway would mistake the second reply for the reply to the next command.
func (s *session) allowsCR() bool {
	return s.isLoggedIn && s.atPrimary(func(l *leg) wire.Reply {
		l.askFinal("NOOP \rNOOP")
		next := l.askFinal("PWD")
		if !next.Has("257") {
			l.drop()
		}
		return next
	}).Has("257")
}

// executeForUser executes the commands that need a login.
func (s *session) executeForUser(c wire.Command) wire.Reply {
	switch c.Kind() {
	case wire.Directory:
		return s.changeDirectory(c)
	case wire.Passive:
		return s.enterPassiveMode(c)
	case wire.Active:
		return s.enterActiveMode(c)
	case wire.Prefix:
		return s.keepPrefix(c)
	case wire.Download, wire.Upload:
		return s.transfer(c)
	default:
		source := s.source
		s.source = wire.Command{}
		if needsSource := c.Verb == "RNTO" || c.Name() == "SITE CPTO"; !needsSource {
			source = wire.Command{}
		} else if source.Verb == "" { // a server might still remember the source of a failed attempt
			return badSequence
		}
		return s.write(&transferRequest{ctx: s.ctx, waiting: s.ctx, command: c, prefix: source})
	}
}

// read executes a command that changes nothing.
func (s *session) read(c wire.Command) wire.Reply {
	if c.Verb == "ABOR" { // any transfer has ended by now
		s.closeDataPort()
		return "226 No transfer is in progress."
	}
	reply := s.atPrimary(func(l *leg) wire.Reply {
		if entered := l.enter(s.directory); !entered.IsPositive() && usesDirectory(c) {
			return entered
		}
		return l.askFinal(c.String())
	})
	if c.Verb == "FEAT" {
		return wire.Features(reply, s.keys != nil)
	}
	return reply
}

// usesDirectory reports whether a command may depend on the working directory. The other commands still work if a new leg
// cannot enter that directory because somebody has deleted it.
func usesDirectory(c wire.Command) bool {
	return !path.IsAbs(c.Argument) && !slices.Contains([]string{"NOOP", "QUIT", "FEAT", "SYST", "HELP"}, c.Verb)
}

// set sends a setting to the primary, and records it for the other servers if the primary accepts it.
func (s *session) set(c wire.Command) wire.Reply {
	if !s.journal.hasRoomFor(c) {
		return "504 The session has too many settings."
	}
	reply := s.atPrimary(func(l *leg) wire.Reply { return l.apply(c) })
	if reply.IsPositive() {
		s.journal.keep(c)
	}
	return reply
}

func (s *session) logIn(c wire.Command) wire.Reply {
	switch {
	case s.isLoggedIn && c.Verb == "USER":
		return "530 Connect again to log in as another user."
	case s.isLoggedIn && c.Verb == "PASS": // the server did not ask for a password
		return "230 Already logged in."
	case c.Verb == "USER":
		s.journal.removeLogin()
		s.user = c.Argument
	}
	reply := s.set(c)
	s.wasRefused = s.wasRefused || reply.IsNegative()
	if reply.CompletesLogin(c.Verb) {
		s.isLoggedIn = true
		s.owner.Admit(s.describe)
		s.protectByDefault()
		if s.tickets != nil {
			s.tickets.recordLogin(s.realClient.From.Addr(), s.user)
		}
	}
	return reply
}

// changeDirectory executes a directory change and records the new absolute path, which is all that another server needs.
func (s *session) changeDirectory(c wire.Command) wire.Reply {
	return s.atPrimary(func(l *leg) wire.Reply {
		if entered := l.enter(s.directory); !entered.IsPositive() && usesDirectory(c) {
			return entered
		}
		reply := l.askFinal(c.String())
		if !reply.IsPositive() {
			return reply
		}
		switch l.locate(); {
		case !l.isOpen():
			return wire.Lost
		case l.directory == "":
			l.drop()
			return "550 The gateway needs the server's reply to PWD."
		}
		s.directory = l.directory
		return reply
	})
}

// keepPrefix stores REST or RNFR, to be sent to the servers together with the command that it applies to.
func (s *session) keepPrefix(c wire.Command) wire.Reply {
	if c.Verb != "REST" {
		s.source = c
		return "350 Ready for the destination name."
	}
	offset, err := strconv.ParseUint(c.Argument, 10, 63)
	if err != nil {
		return "501 REST needs a number of bytes."
	}
	s.restart = c
	if offset == 0 {
		s.restart = wire.Command{}
	}
	return "350 Restart position accepted."
}
