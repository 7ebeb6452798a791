package ftpproxy

import (
	"context"
	"strconv"
	"strings"
	"sync"
	"time"

	"sttcp/proxy/support/requestlog"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/ftpproxy/wire"
)

const (
	// mostQueued limits the commands that are queued during a transfer. Further commands wait in the socket.
	mostQueued = 64
	// lingerTime is how long a transfer may still begin after the client has closed the control connection.
	lingerTime = time.Second
)

// transferRequest is a download or a write in flight.
type transferRequest struct {
	command, prefix wire.Command
	ctx             context.Context // ends at ABOR
	waiting         context.Context // also ends when the client disconnects; limits waits before any data flows

	// lacksSession is set if the client's data connection has not resumed the TLS session of the control connection. It may then be
	// the connection of another user at the client's address.
	lacksSession bool
	// accepted is the data connection of an encrypted upload, from its handshake until the servers receive its data.
	accepted   *dataConn
	invitation wire.Reply // the primary's preliminary reply to an upload

	// The other fields are for the request log.
	began   time.Time
	lastLeg *leg // the last leg that was asked for a download, or whose reply ends an upload; nil if there is none
	line    requestlog.Line
}

// countData counts bytes of the client's data connection.
func (r *transferRequest) countData(n int) {
	if n > 0 && r.line.Bytes == 0 {
		r.line.FirstByte = time.Since(r.began)
	}
	r.line.Bytes += int64(n)
}

// transfer executes a download or an upload.
func (s *session) transfer(c wire.Command) wire.Reply {
	r := &transferRequest{command: c, began: time.Now(), line: requestlog.Line{FirstByte: requestlog.Unknown}}
	reply := s.runTransfer(r)
	if r.lacksSession && !reply.IsPositive() {
		reply = s.refuseStranger(reply)
	}
	if c.Kind() == wire.Upload && !reply.IsPositive() {
		r.line.Refusal = string(s.orClosingReply(reply))
	}
	if s.service.LogsRequests() || r.line.Refusal != "" {
		s.logTransfer(r, reply)
	}
	return reply
}

func (s *session) logTransfer(r *transferRequest, reply wire.Reply) {
	line := r.line
	line.Client = s.realClient.From.String()
	if r.lastLeg != nil {
		line.Server = termination.ServerName(s.service, r.lastLeg.server.ID)
	}
	line.Method = r.command.Verb
	path := r.command.Argument
	if s.directory != "" && !strings.HasPrefix(path, "/") {
		path = strings.TrimSuffix(s.directory, "/") + "/" + path
	}
	line.Path = path[:min(len(path), requestlog.MaxPath)]
	line.Status, _ = strconv.Atoi(string(reply[:min(len(reply), len("226"))])) // wire.Lost gives 0
	line.LastByte = time.Since(r.began)
	line.IsUpload = r.command.Kind() == wire.Upload
	line.Outcome = requestlog.Incomplete
	if reply.IsPositive() {
		line.Outcome = requestlog.Complete
	}
	s.service.LogRequest(line)
}

func (s *session) runTransfer(r *transferRequest) wire.Reply {
	c := r.command
	if c.Verb == "STOU" && s.isMirrored() { // each server would choose another name
		return unsupported
	}
	if s.listener == nil && !s.active.IsValid() {
		return "425 Use PORT or PASV first."
	}
	if !isListing(c) {
		r.prefix, s.restart = s.restart, wire.Command{}
	}
	if s.isSureToBeRefused() {
		r.lacksSession = true
		return needsSession
	}
	defer s.listenDuring(r)()
	switch {
	case c.Kind() != wire.Upload:
		return s.download(r)
	case s.isPrivate:
		return s.uploadEncrypted(r)
	}
	return s.write(r)
}

func isListing(c wire.Command) bool { return c.Kind() == wire.Download && c.Verb != "RETR" }

// listenDuring sets the contexts of a request, and queues the client's commands until stop is called.
func (s *session) listenDuring(r *transferRequest) (stop func()) {
	var abort, stopWaiting context.CancelFunc
	r.ctx, abort = context.WithCancel(s.ctx)
	r.waiting, stopWaiting = context.WithCancel(r.ctx)
	var listening sync.WaitGroup
	listening.Go(func() {
		for s.clientErr == nil && len(s.queued) < mostQueued {
			select {
			case command := <-s.client.next():
				s.enqueue(command)
				if command.message.Verb == "ABOR" {
					abort()
				}
			case <-r.ctx.Done():
				return
			}
		}
		if s.clientErr != nil {
			time.AfterFunc(lingerTime, stopWaiting)
		}
	})
	return func() {
		abort()
		listening.Wait()
	}
}
