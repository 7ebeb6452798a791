package ftpproxy

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/proxy/termination"
	"sttcp/proxy/termination/ftpproxy/wire"
	"sttcp/proxy/types/conn"
)

// abortGraceTime is how long a write may continue on the servers after the worker has aborted its client. Cutting the write off
// immediately would leave the servers with different files, and the backup would become stale.
const abortGraceTime = 2 * time.Second

// session is one client's control connection. Its goroutine owns all fields except sessionStatus.
type session struct {
	*Handler
	ctx        context.Context // ends when the worker aborts the client
	legsCtx    context.Context // cancelling it closes all connections to servers
	dropLegs   context.CancelFunc
	owner      termination.Client
	realClient conn.RealClient

	client    *controlConn[wire.Command]
	queued    []wire.Command // commands that arrived during a transfer
	clientErr error          // the error that ended the client's command stream, or nil
	tls       *tls.Config    // for data connections; nil while the control connection is not encrypted
	tickets   *ticketIssuer  // nil before the TLS handshake
	dismissal chan time.Duration
	quiet     time.Duration // during a handover drain: the idle time after which the session ends

	isDowngraded bool // the client has asked for TLS and the server has agreed, but the gateway has no certificate
	cannotResume bool // the client could resume its TLS session only by a session ID; see tlsproxy.CanResume

	order        []uint16 // the servers in the order of this session's preference; the first is the primary
	legs         map[uint16]*leg
	closingReply wire.Reply // why a server last ended or refused the session

	journal    commandJournal
	user       string
	isLoggedIn bool
	wasRefused bool             // a server has refused a login
	directory  string           // see mirror.Write.Directory
	isOnlyEPSV bool             // after EPSV ALL (RFC 2428, 4)
	isPrivate  bool             // data connections are encrypted
	restart    wire.Command     // REST, until the next transfer of a file
	source     wire.Command     // RNFR, until the next write
	listener   *net.TCPListener // after PASV
	active     netip.AddrPort   // after PORT
	refused    *dataConn        // of a refused upload, or nil; see discard
	uploadedAt time.Time        // when the last upload ended

	sessionStatus sessionStatus
}

func newSession(ctx context.Context, h *Handler, client termination.Client) *session {
	s := &session{
		Handler: h, ctx: ctx, owner: client, realClient: client.RealClient(), legs: map[uint16]*leg{},
		client: newControlConn(client.Conn(), (*wire.Reader).Command), dismissal: make(chan time.Duration, 1),
	}
	s.legsCtx, s.dropLegs = context.WithCancel(context.WithoutCancel(ctx))
	context.AfterFunc(ctx, func() {
		if s.sessionStatus.isWriting.Load() {
			time.AfterFunc(abortGraceTime, s.dropLegs)
		} else {
			s.dropLegs()
		}
	})
	if raw, err := client.Conn().SyscallConn(); err == nil { // clients send a byte of ABOR as urgent data
		_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_OOBINLINE, 1) })
	}
	s.sessionStatus.count(0, 0)
	client.ShowExchange(s.sessionStatus.latestExchange)
	client.OnDrain(func(quiet time.Duration) {
		select {
		case s.dismissal <- quiet:
		default:
		}
	})
	return s
}

func (s *session) close() {
	s.dropLegs()
	s.closeDataPort()
	if s.tickets != nil {
		s.tickets.close()
	}
	if s.tls != nil && s.ctx.Err() == nil {
		_ = s.client.Close() // it sends close_notify
	}
}

// run serves the client until the session ends.
func (s *session) run() termination.CloseReason {
	if s.isImplicit {
		if err := s.startImplicitTLS(); err != nil {
			return failedHandshake(err)
		}
	}
	s.owner.EndHandshake()
	greeting := s.greet()
	s.reply(greeting)
	if !greeting.IsPositive() {
		return termination.CloseReason{Reason: conn.EndRefused}
	}
	for {
		command, end := s.awaitCommand()
		if end == nil {
			end = s.serve(command)
		}
		if end != nil {
			return *end
		}
	}
}

func failedHandshake(err error) termination.CloseReason {
	return termination.CloseReason{Reason: conn.EndHandshakeFailed, Detail: fmt.Sprintf("%.2000s", err)}
}

// serve executes a command and sends the reply. It returns nil unless the session has ended.
func (s *session) serve(command wire.Command) *termination.CloseReason {
	s.sessionStatus.count(len(command.String()+"\r\n"), 0)
	s.sessionStatus.isBusy.Store(true)
	defer s.sessionStatus.isBusy.Store(false)
	s.closingReply = wire.Lost
	reply := s.execute(command)
	s.reply(reply)
	switch {
	case reply == wire.Lost:
		return &termination.CloseReason{Reason: conn.EndServerLost}
	case command.Verb == "QUIT", reply.AnnouncesClose():
		return &termination.CloseReason{Reason: conn.EndClosed}
	case command.Verb == "AUTH" && reply.IsPositive():
		if err := s.startTLS(); err != nil {
			return new(failedHandshake(err))
		}
	case command.Kind() == wire.Passive:
		s.connectEarly()
	}
	return nil
}

// reply sends a reply to the client, unless the worker has aborted the client.
func (s *session) reply(r wire.Reply) {
	if s.ctx.Err() != nil {
		return
	}
	r = s.orClosingReply(r)
	s.sessionStatus.count(0, len(r)+len("\r\n"))
	s.client.send(string(r))
}

// orClosingReply replaces wire.Lost with the reply that closes the session.
func (s *session) orClosingReply(r wire.Reply) wire.Reply {
	return cmp.Or(r, s.closingReply, "421 No server is available.")
}

// awaitCommand returns the client's next command, or the reason why the session ended.
func (s *session) awaitCommand() (wire.Command, *termination.CloseReason) {
	withdraw := s.offerIdlePort()
	defer withdraw()
	for len(s.queued) == 0 || s.ctx.Err() != nil {
		if errors.Is(s.clientErr, io.EOF) {
			return wire.Command{}, &termination.CloseReason{Reason: conn.EndClosed}
		}
		if s.clientErr != nil || s.ctx.Err() != nil {
			return wire.Command{}, &termination.CloseReason{Reason: conn.EndClientReset}
		}
		if s.awaitBriefly() {
			continue
		}
		if end := s.idle(); end != nil {
			return wire.Command{}, end
		}
	}
	command := s.queued[0]
	s.queued = s.queued[1:]
	return command, nil
}

// awaitBriefly waits a moment for the client's next command, and reports whether it arrived. This spares a busy session the
// goroutine that idle needs to watch the primary.
func (s *session) awaitBriefly() bool {
	const moment = 20 * time.Millisecond
	select {
	case command := <-s.client.next():
		s.enqueue(command)
		s.leaveUnusable()
		return true
	case <-time.After(moment):
		return false
	}
}

// idle handles one event between two commands. It returns nil unless the session has ended.
func (s *session) idle() *termination.CloseReason {
	_, serversChanged := s.service.Servers()
	s.leaveUnusable()
	var unasked <-chan readResult[wire.Reply]
	primary := s.legs[s.order[0]]
	if primary.isOpen() {
		unasked = primary.control.next()
	}
	var dismissed <-chan time.Time
	if s.quiet > 0 {
		dismissed = time.After(s.quiet - s.sessionStatus.idleTime())
	}
	select {
	case command := <-s.client.next():
		s.enqueue(command)
	case last := <-unasked:
		primary.drop()
		return s.recordServerClose(last.message)
	case <-serversChanged:
	case <-s.ctx.Done():
	case s.quiet = <-s.dismissal:
	case <-dismissed:
		s.reply("421 The gateway is going down; please connect again.")
		return &termination.CloseReason{Reason: conn.EndClosed}
	}
	return nil
}

func (s *session) enqueue(r readResult[wire.Command]) {
	var command wire.Command
	if command, s.clientErr = s.client.take(r); s.clientErr == nil {
		s.queued = append(s.queued, command)
	}
}

// recordServerClose handles a primary that closed an idle session. The server's idle timeout and its limit on failed logins end the
// client's session too. After any other close, the next command opens a new leg.
func (s *session) recordServerClose(last wire.Reply) *termination.CloseReason {
	if !last.IsTimeout() && !s.hasFailedToLogIn() {
		return nil
	}
	if last != wire.Lost {
		s.reply(last)
	}
	return &termination.CloseReason{Reason: conn.EndClosed}
}

func (s *session) hasFailedToLogIn() bool { return !s.isLoggedIn && s.wasRefused }
