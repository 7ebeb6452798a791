package ftpproxy

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"strings"
	"time"

	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/ftpproxy/mirror"
	"sttcp/proxy/termination/ftpproxy/wire"
)

// This file opens data connections. The first half deals with the client's connections, the second with those to the servers.

// portAttempts is how many times the gateway asks a server for a passive port. Another session may hold the port that a server
// offers.
const portAttempts = 8

// freeingTime is the time that a server is given to notice the end of a leg and close its passive port.
const freeingTime = 100 * time.Millisecond

const (
	cannotOpen  wire.Reply = "425 Cannot open the data connection."
	unreachable wire.Reply = "425 The gateway cannot connect to the server's passive port."
)

func (s *session) closeDataPort() {
	if s.listener != nil {
		_ = s.listener.Close()
	}
	s.refused.reset()
	s.refused = nil
	s.listener = nil
	s.active = netip.AddrPort{}
}

// enterPassiveMode executes PASV or EPSV. If no port is free, it reclaims ports from the address that holds the most idle ports.
func (s *session) enterPassiveMode(c wire.Command) wire.Reply {
	if c.Verb == "EPSV" && strings.EqualFold(c.Argument, "ALL") {
		s.isOnlyEPSV = true
		return accepted
	}
	s.closeDataPort()
	if c.Verb == "PASV" && !s.realClient.To.Addr().Is4() {
		return "425 PASV works only with IPv4; use EPSV."
	}
	reply := s.listenForData(c)
	for attempt := 0; attempt < portAttempts && reply.Has("425"); attempt++ {
		heaviest, hasFreed := s.idlePorts.reclaim(clientnet.Of(s.realClient.From.Addr()))
		s.service.ReportLackOfPorts(heaviest)
		if !hasFreed || !wait.Sleep(s.ctx, freeingTime) {
			break
		}
		reply = s.listenForData(c)
	}
	return reply
}

// listenForData listens on the port that the primary offers, so that the servers' passive port range still applies.
func (s *session) listenForData(c wire.Command) wire.Reply {
	return s.atPrimary(func(l *leg) wire.Reply {
		for range portAttempts {
			if reply := s.askForPorts(l); !reply.IsPositive() {
				return reply
			}
			if listener, err := s.service.ListenForData(s.realClient, l.passive.Port()); err == nil {
				s.listener = listener
				return wire.PassiveReply(c, netip.AddrPortFrom(l.publicAddress(), l.passive.Port()))
			}
		}
		l.closeData()
		return cannotOpen
	})
}

// askForPorts is like askForPort, for the primary. One upload is usually followed by another, so after an upload it also asks
// the backups at the same time.
func (s *session) askForPorts(primary *leg) wire.Reply {
	legs := []*leg{primary}
	expectsUpload := s.isMirrored() && time.Since(s.uploadedAt) < mirror.Fresh
	for _, l := range s.legs {
		if expectsUpload && l != primary && l.isOpen() {
			legs = append(legs, l)
		}
	}
	for _, l := range legs {
		l.requestPort()
	}
	return callSequentially(legs, s.service.LagLimit(), (*leg).receivePort)[0].Reply
}

// publicAddress returns the address for the client's data connection. A server announces an address other than its own only if
// it is configured for NAT.
func (l *leg) publicAddress() netip.Addr {
	if named := l.passive.Addr(); named.IsGlobalUnicast() && named != l.server.Address {
		return named
	}
	return l.realClient.To.Addr()
}

// connectEarly connects to the servers' passive ports right after PASV. Later, a server might have given its port to another
// session, and it cannot tell the gateway's sessions apart by their addresses.
func (s *session) connectEarly() {
	for _, l := range s.legs {
		if l.isOpen() && l.passive.Port() != 0 {
			_ = l.dialPassive() // the transfer retries on failure
		}
	}
}

// enterActiveMode accepts only the client's own address, so that the gateway cannot be used as a relay (RFC 2577, 3).
func (s *session) enterActiveMode(c wire.Command) wire.Reply {
	s.closeDataPort()
	client := s.realClient.From.Addr()
	named, ok := c.Address()
	if !ok || named.Addr() != client.WithZone("") {
		return "500 Illegal PORT command."
	}
	s.active = netip.AddrPortFrom(client, named.Port())
	return "200 PORT command successful."
}

// acceptData returns the client's data connection, or nil, and sets r.lacksSession. The connection is reset when the transfer ends.
func (s *session) acceptData(r *transferRequest) *dataConn {
	defer s.closeDataPort()
	opening, cancel := context.WithTimeout(r.waiting, dataTimeout)
	defer cancel()
	socket, err := s.connectData(opening)
	if err != nil {
		return nil
	}
	data := newDataConn(r.ctx, socket)
	s.reportTransfer(data)
	context.AfterFunc(r.waiting, data.recordOrphaned)
	if s.isPrivate {
		data.encrypt(tls.Server, s.tls)
		if data.tls.HandshakeContext(opening) != nil {
			data.reset()
			return nil
		}
		r.lacksSession = !data.tls.ConnectionState().DidResume && s.needsResumption()
	}
	return data
}

// reportTransfer tells the standbys about the client's data connection.
func (s *session) reportTransfer(data *dataConn) {
	for _, l := range s.legs {
		if l.isOpen() {
			s.service.ReportTransfer(data.socket, l.control)
		}
	}
}

// connectData dials the client, or accepts a connection from the client's address (RFC 2577, 8).
func (s *session) connectData(ctx context.Context) (*net.TCPConn, error) {
	listener := s.listener
	if listener == nil {
		return s.service.DialClient(ctx, s.realClient, s.active)
	}
	defer context.AfterFunc(ctx, func() { _ = listener.Close() })()
	port := &unusedPassivePort{holder: clientnet.Of(s.realClient.From.Addr()), since: time.Now(), listener: listener}
	s.idlePorts.offer(port)
	defer s.idlePorts.withdraw(port)
	for {
		socket, err := listener.AcceptTCP()
		if err != nil || termination.RealClientOf(socket).From.Addr() == s.realClient.From.Addr() {
			return socket, err
		}
		termination.Reset(socket)
	}
}

// askForPort makes the server wait for a data connection. After a positive reply, l.passive is set.
func (l *leg) askForPort() wire.Reply {
	l.requestPort()
	return l.receivePort()
}

func (l *leg) requestPort() {
	l.closeData()
	verb := "EPSV"
	if l.server.Address.Is4() {
		verb = "PASV" // old servers support nothing else, and only its reply has the public address
	}
	l.send(verb)
}

func (l *leg) receivePort() wire.Reply {
	reply := l.finalReply()
	if reply.Has("500") { // without a free port, vsftpd ends the session with this code
		l.drop()
		return cannotOpen
	}
	if !reply.IsPositive() {
		return reply
	}
	named, ok := reply.Address()
	if !ok {
		return cannotOpen
	}
	l.passive = named
	return reply
}

// dialPassive connects to l.passive. On success, l.data is set.
func (l *leg) dialPassive() error {
	ctx, cancel := wait.WithRunningTimeout(l.ctx, l.service.LagLimit())
	defer cancel()
	port := l.passive.Port()
	l.passive = netip.AddrPort{}
	socket, err := l.service.DialPort(ctx, l.realClient, l.server.ID, port)
	if err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	l.data = newDataConn(l.ctx, socket)
	return nil
}

// openData connects to the server for the next transfer, unless it is already connected. After a positive reply, l.data is set.
func (l *leg) openData() wire.Reply {
	var err error
	for attempt := 0; l.data == nil; attempt++ {
		if reply := l.askForPort(); !reply.IsPositive() {
			return reply
		}
		if attempt == portAttempts || errors.Is(err, context.DeadlineExceeded) {
			l.closeData()
			l.warn("cannot connect to an FTP server's passive port", "error", err)
			return unreachable
		}
		err = l.dialPassive()
		if errors.Is(err, termination.ErrNoRoom) {
			return cannotOpen
		}
	}
	return accepted
}

// closeData resets the leg's data connection, if it has one.
func (l *leg) closeData() {
	l.data.reset()
	l.data = nil
	l.passive = netip.AddrPort{}
}

// encryptData encrypts a leg's data connection if the client encrypts its own. It resumes the server's TLS session only if resumes is
// true, so that the server decides whether a client must resume.
func (s *session) encryptData(l *leg, resumes bool) {
	if !s.isPrivate || l.tls == nil {
		return
	}
	config := l.tls.Clone()
	if !resumes {
		config.ClientSessionCache = nil
	}
	l.data.encrypt(tls.Client, config)
}
