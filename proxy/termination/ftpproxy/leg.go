package ftpproxy

import (
	"context"
	"crypto/tls"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"sttcp/proxy/termination"
	"sttcp/proxy/termination/ftpproxy/wire"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// errGivenUp is the cause of a leg's cancellation if its server is down or hangs, so that a new leg would be of no use.
var errGivenUp = errors.New("the gateway has given up on the server")

// gatewayFull stands for the greeting of a server to which the gateway cannot connect; see termination.ErrNoRoom.
const gatewayFull wire.Reply = "421 The gateway has too many connections."

// leg is a session's control connection to one server. One goroutine at a time may use it, but any goroutine may drop it.
type leg struct {
	*Handler
	realClient conn.RealClient
	server     catalog.Server
	ctx        context.Context // cancelling it closes the leg's sockets
	cancel     context.CancelCauseFunc

	control      *controlConn[wire.Reply] // nil until the leg is connected
	tls          *tls.Config              // nil: plaintext
	repliedAt    time.Time
	closingReply wire.Reply // why the server ended or refused the session
	owesReply    bool       // the last reply was preliminary
	lastVerb     string
	isLoggedIn   bool

	admitsStrangers bool // the server has accepted a data connection that did not resume the TLS session

	applied    commandJournal
	directory  string
	hasRestart bool           // the server may apply a REST to the next transfer
	passive    netip.AddrPort // where the server waits for a data connection
	data       *dataConn      // for the next or the current transfer, or nil

	silence *time.Timer   // runs while the session waits for the server
	waits   atomic.Uint64 // incremented at the start and end of each such wait
}

func (h *Handler) newLeg(ctx context.Context, realClient conn.RealClient, server uint16) *leg {
	l := &leg{Handler: h, realClient: realClient, server: catalog.Server{ID: server}}
	l.ctx, l.cancel = context.WithCancelCause(ctx)
	l.silence = time.NewTimer(time.Hour)
	l.silence.Stop()
	servers, _ := h.service.Servers()
	if i := slices.IndexFunc(servers, func(each catalog.Server) bool { return each.ID == server }); i >= 0 {
		l.server = servers[i]
	}
	return l
}

// isOpen reports whether the leg, which may be nil, is connected.
func (l *leg) isOpen() bool { return l != nil && l.control != nil && l.ctx.Err() == nil }

// drop closes the leg, which may be nil.
func (l *leg) drop() {
	if l != nil {
		l.cancel(nil)
	}
}

func (l *leg) giveUp() { l.cancel(errGivenUp) }

func (l *leg) isGivenUp() bool { return errors.Is(context.Cause(l.ctx), errGivenUp) }

// wasClosedByServer reports whether a new leg may work although this leg has ended, as after an idle timeout or a restart.
func (l *leg) wasClosedByServer() bool { return l.ctx.Err() != nil && !l.isGivenUp() }

// watch abandons the leg when its server fails, which interrupts any wait for that server.
func (l *leg) watch() {
	for l.ctx.Err() == nil {
		_, changed := l.service.Servers()
		state := l.service.StateOf(l.server.ID)
		if state == conn.ServerOut || state == conn.ServerDown && len(l.serversUp()) > 0 {
			l.giveUp()
		}
		select {
		case <-changed:
		case <-l.silence.C:
			go l.examineSilence()
		case <-l.ctx.Done():
		}
	}
}

// connect returns the server's greeting. It drops the leg unless the greeting is positive.
func (l *leg) connect() wire.Reply {
	socket, err := l.service.DialPort(l.ctx, l.realClient, l.server.ID, 0)
	if err != nil {
		l.drop()
		if errors.Is(err, termination.ErrNoRoom) {
			l.closingReply = gatewayFull
			return gatewayFull
		}
		if hasQueued := l.server.MaxConn > 0 && l.isGivenUp(); hasQueued && l.service.StateOf(l.server.ID) == conn.ServerUp {
			return "421 The server has too many connections."
		}
		return wire.Lost
	}
	context.AfterFunc(l.ctx, func() { _ = socket.Close() })
	l.control = newControlConn(socket, (*wire.Reader).Reply)
	if isImplicit := l.isImplicit && l.encryptsForServers() && l.server.Port != explicitPort; isImplicit && !l.startTLS() {
		return wire.Lost
	}
	greeting := l.finalReply()
	if !greeting.IsPositive() {
		l.drop()
	}
	if greeting == wire.Lost {
		return l.closingReply
	}
	return greeting
}

// catchUp connects if necessary, and sends the commands of the session's journal that the server has not received yet. It returns a
// positive reply, or else drops the leg and returns the reply that describes the failure.
func (l *leg) catchUp(wanted commandJournal) wire.Reply {
	if l.control == nil {
		if greeting := l.connect(); !greeting.IsPositive() {
			return greeting
		}
	}
	for _, c := range wanted {
		if slices.Contains(l.applied, c) {
			continue
		}
		if reply := l.apply(c); !reply.IsPositive() {
			return l.recordRefusal(c, reply)
		}
	}
	if l.hasRestart {
		if !l.askFinal("REST 0").IsPositive() {
			l.drop()
			return wire.Lost
		}
		l.hasRestart = false
	}
	return accepted
}

// recordRefusal drops a leg whose server rejected a command from the journal.
func (l *leg) recordRefusal(c wire.Command, reply wire.Reply) wire.Reply {
	l.drop()
	if reply != wire.Lost {
		l.warn("an FTP server refuses a session that another server has accepted", "command", c.Verb, "code", string(reply[:3]))
	} else if c.Kind() == wire.Login {
		return l.closingReply // for example, a per-user session limit
	}
	return reply
}

// apply sends a command from the journal, and starts TLS after AUTH.
func (l *leg) apply(c wire.Command) wire.Reply {
	reply := l.askFinal(c.String())
	if !reply.IsPositive() {
		return reply
	}
	if c == authTLS && !l.startTLS() {
		return wire.Lost
	}
	l.applied.keep(c)
	return reply
}

// enter changes to the session's working directory, unless the leg is already there.
func (l *leg) enter(directory string) wire.Reply {
	if l.directory == directory {
		return accepted
	}
	reply := l.askFinal("CWD " + directory)
	if reply.IsPositive() {
		l.directory = directory
	}
	return reply
}

// locate sets l.directory to the argument of CWD that leads to the server's working directory, or to "" if there is none. If
// the path has several possible spellings, the right one is the one after which PWD gives the same path again.
func (l *leg) locate() {
	l.directory = ""
	spellings := l.askFinal("PWD").Directories()
	leadsBack := func(spelling string) bool {
		fits := len("CWD "+spelling+"\r\n") <= wire.LongestCommand
		return fits && l.askFinal("CWD "+spelling).IsPositive() && slices.Equal(l.askFinal("PWD").Directories(), spellings)
	}
	for _, spelling := range spellings {
		if len(spellings) == 1 || leadsBack(spelling) {
			l.directory = spelling
			return
		}
	}
}

// send sends a command, unless the leg has ended.
func (l *leg) send(line string) {
	if l.isOpen() {
		l.hasRestart = l.hasRestart || strings.HasPrefix(line, "REST ")
		l.lastVerb, _, _ = strings.Cut(line, " ")
		l.control.send(line)
	}
}

// ask sends a command and returns its first reply.
func (l *leg) ask(line string) wire.Reply {
	l.send(line)
	return l.reply()
}

// askFinal sends a command and returns its final reply.
func (l *leg) askFinal(line string) wire.Reply {
	l.send(line)
	return l.finalReply()
}

func (l *leg) finalReply() wire.Reply {
	for {
		if reply := l.reply(); reply.Class() != wire.Preliminary {
			return reply
		}
	}
}

// reply returns the next reply. A server that announces its close is treated as lost.
func (l *leg) reply() wire.Reply {
	if !l.isOpen() {
		return wire.Lost
	}
	defer l.await()()
	reply, err := l.control.receive()
	if err != nil || reply.AnnouncesClose() {
		l.closingReply = reply
		l.drop()
		return wire.Lost
	}
	l.owesReply = reply.Class() == wire.Preliminary
	if l.needsFence(reply) {
		reply = l.readUpToFence(reply)
	}
	l.repliedAt = time.Now()
	l.isLoggedIn = l.isLoggedIn || reply.CompletesLogin(l.lastVerb)
	return reply
}

func (l *leg) warn(message string, attributes ...any) {
	l.Handler.warn(message, append([]any{"server", l.server.Name, "client", l.realClient.From}, attributes...)...)
}
