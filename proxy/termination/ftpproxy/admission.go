package ftpproxy

import (
	"context"
	"errors"
	"io"
	"time"

	"sttcp/proxy/termination/ftpproxy/wire"
)

// This file judges the encrypted data connection of an upload. A server truncates or creates the file as soon as it has the upload's
// command, so that command must wait for the verdict. Clients begin their handshake only after a 150, so the gateway sends its own.

// discardTime is how long the data of an upload that no server has begun is read and discarded. Many clients read the refusal only
// when they have sent the whole file, and report nothing but a reset otherwise.
const discardTime = 30 * time.Second

// uploadEncrypted executes an upload whose data connection is encrypted.
func (s *session) uploadEncrypted(r *transferRequest) wire.Reply {
	s.reply("150 Ready to receive the data.")
	if r.accepted = s.acceptData(r); r.accepted == nil {
		return cannotOpen
	}
	if refusal := s.admit(r); !refusal.IsPositive() {
		// After a graceful close, curl would read this connection's void ticket, and present it for each further file. After a reset,
		// it opens a new session.
		r.accepted.reset()
		return refusal
	}
	reply := s.write(r)
	if r.accepted != nil { // no server has begun the upload
		s.discard(r.accepted)
	}
	if r.command.Verb == "STOU" && reply.IsPositive() { // the server names the file in its own 150 (RFC 1123, 4.1.2.9)
		return reply.WithTextOf(r.invitation)
	}
	return reply
}

// admit returns a positive reply if the servers will accept the upload's data connection.
func (s *session) admit(r *transferRequest) wire.Reply {
	switch {
	case s.refuses(r):
		return needsSession
	case !r.lacksSession:
		return accepted
	}
	return s.atPrimary(func(l *leg) wire.Reply { return s.askWithoutSession(l, r.command.Argument) })
}

// askWithoutSession finds out by a download whether a server accepts a data connection that does not resume the TLS session.
//
// A server may permit neither a listing nor a download of the file. It must then judge the upload itself, as on a direct connection.
// That is not true for a client that has session IDs, because only the gateway keeps such a client from resuming.
func (s *session) askWithoutSession(l *leg, file string) wire.Reply {
	if l.admitsStrangers {
		return accepted
	}
	defer l.closeData()
	for _, c := range []wire.Command{{Verb: "LIST"}, {Verb: "RETR", Argument: file}} {
		switch reply := l.beginDownload(s.directory, wire.Command{}, c); {
		case reply.Class() == wire.Preliminary:
			return s.receiveWithoutSession(l)
		case reply == wire.Lost, reply.IsOverload() && l.data == nil:
			return reply
		}
		l.closeData()
	}
	if s.cannotResume {
		return needsSession
	}
	return accepted
}

// receiveWithoutSession receives the beginning of a download. It returns a positive reply, or the server's refusal.
func (s *session) receiveWithoutSession(l *leg) wire.Reply {
	s.encryptData(l, false)
	received := 0
	reply := l.receiveFile(func(data []byte) bool {
		received += len(data)
		return received < bufferSize
	})
	if reply == wire.Lost || received == 0 && !reply.IsPositive() {
		return reply
	}
	l.admitsStrangers = true
	return accepted
}

// discard reads the data of a refused upload while the session continues, until the client asks for another data connection.
func (s *session) discard(data *dataConn) {
	data.detach()
	data.detach = context.AfterFunc(s.ctx, data.interrupt)
	s.refused = data
	go func() {
		defer data.reset()
		var err error
		for began := time.Now(); err == nil && time.Since(began) < discardTime; {
			data.allowStall()
			_, err = io.CopyN(io.Discard, data, bufferSize)
		}
		if errors.Is(err, io.EOF) {
			data.finish()
		}
	}()
}
