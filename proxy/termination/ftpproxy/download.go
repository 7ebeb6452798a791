package ftpproxy

import (
	"context"
	"errors"
	"io"

	"sttcp/proxy/termination/ftpproxy/mirror"
	"sttcp/proxy/termination/ftpproxy/wire"
)

// longestHeldListing is the maximum length of a listing that can fail over even if the servers' listings differ.
const longestHeldListing = 256 << 10

const differs wire.Reply = "451 The server was lost, and the other server has different data."

// download is a read command that uses a data connection.
type download struct {
	*transferRequest
	session  *session
	progress mirror.Download
	client   *dataConn  // nil until a server has accepted the command
	failure  wire.Reply // set if no server can complete the download any more

	isContinuing bool // the client has bytes from an earlier attempt
}

// download executes RETR or a listing. The client's data connection is closed gracefully only after a server has confirmed the
// transfer, because a server that crashes also ends its data with a FIN.
func (s *session) download(r *transferRequest) wire.Reply {
	d := &download{transferRequest: r, session: s}
	if isListing(r.command) {
		d.progress.Hold = longestHeldListing
	}
	defer func() { d.client.reset() }()
	reply := s.atPrimary(d.fetch)
	if d.client == nil || !reply.IsPositive() {
		return reply
	}
	if !d.deliver(d.progress.Finish()) {
		return d.failure
	}
	d.client.finish()
	return reply
}

// fetch makes one server execute the download from its start.
func (d *download) fetch(l *leg) wire.Reply {
	defer l.closeData()
	d.progress.Restart()
	d.line.WasRetried = d.lastLeg != nil
	d.lastLeg = l
	d.isContinuing = d.line.Bytes > 0
	reply := l.beginDownload(d.session.directory, d.prefix, d.command)
	if reply.Class() != wire.Preliminary {
		return reply
	}
	if d.client == nil {
		d.session.reply(reply)
		if d.client = d.session.acceptData(d.transferRequest); d.client == nil || d.session.refuses(d.transferRequest) {
			d.client.reset()
			l.closeData()
			l.endOfTransfer(false)
			return cannotOpen
		}
	} else {
		l.service.ReportTransfer(d.client.socket, l.control) // this leg may have been opened after the download began
	}
	defer context.AfterFunc(d.ctx, l.data.interrupt)()
	d.session.encryptData(l, !d.lacksSession)
	reply = l.receiveFile(func(data []byte) bool { return d.deliver(d.progress.Add(data)) })
	switch {
	case d.failure != wire.Lost:
		return d.failure
	case d.ctx.Err() != nil:
		return mirror.Aborted
	}
	return reply
}

// beginDownload returns the server's first reply to a download's command, or an earlier error. prefix is REST, or the zero value.
func (l *leg) beginDownload(directory string, prefix, command wire.Command) wire.Reply {
	if reply := l.enter(directory); !reply.IsPositive() && usesDirectory(command) {
		return reply
	}
	if reply := l.openData(); !reply.IsPositive() {
		return reply
	}
	if prefix.Verb != "" {
		if reply := l.askFinal(prefix.String()); !reply.IsPositive() {
			return reply
		}
	}
	return l.ask(command.String())
}

// deliver carries out a decision of mirror.Download. If it returns false, d.failure is set.
func (d *download) deliver(data []byte, isSameFile bool) bool {
	s := d.session
	if !isSameFile {
		s.legs[s.order[0]].warn("an FTP download cannot fail over, because the servers' data differs")
		d.failure = differs
		return false
	}
	s.sessionStatus.count(0, len(data))
	if len(data) == 0 {
		return true
	}
	d.client.allowStall()
	d.line.WasResumed = d.isContinuing
	n, err := d.client.Write(data)
	d.countData(n)
	if err != nil {
		d.failure = mirror.Aborted
		return false
	}
	return true
}

// receiveFile passes the bytes of the leg's data connection to consume, until consume returns false. It returns the server's
// final reply, which is positive only if all bytes were consumed.
func (l *leg) receiveFile(consume func([]byte) bool) wire.Reply {
	buffer := buffers.Get().(*[bufferSize]byte)
	defer buffers.Put(buffer)
	var err error
	for err == nil {
		var n int
		arrived := l.await()
		n, err = l.data.Read(buffer[:])
		arrived()
		if !consume(buffer[:n]) {
			err = io.ErrShortWrite
		}
	}
	isWhole := errors.Is(err, io.EOF)
	if isWhole {
		l.data.finish()
	}
	l.closeData()
	return l.endOfTransfer(isWhole)
}

// endOfTransfer returns the server's final reply, or wire.Lost if the transfer failed because the server is shutting down. Some
// servers confirm a transfer that was interrupted, and Pure-FTPd ends it with a second preliminary reply.
func (l *leg) endOfTransfer(isWhole bool) wire.Reply {
	reply := l.reply()
	if isWhole && reply.Class() == wire.Preliminary {
		reply = l.finalReply()
	}
	if isWhole && reply.IsPositive() {
		return reply
	}
	next := l.askFinal("NOOP")
	if wasStillOwed := reply.Class() == wire.Preliminary && !next.Has("200"); wasStillOwed {
		next = l.finalReply()
	}
	switch {
	case next == wire.Lost && !reply.Has("522"): // vsftpd ends the session when it refuses the client's TLS
		return wire.Lost
	case reply.IsPositive():
		return mirror.Aborted
	}
	return reply
}
