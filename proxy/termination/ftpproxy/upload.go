package ftpproxy

import (
	"errors"
	"io"
	"time"

	"sttcp/proxy/support/wait"
	"sttcp/proxy/termination/ftpproxy/mirror"
	"sttcp/proxy/termination/ftpproxy/wire"
)

// drainTime is the time that a server is given to read the last bytes of an interrupted upload from its socket.
const drainTime = 100 * time.Millisecond

// transfer carries out mirror.Transfer.
func (w *writeExecutor) transfer(legs []*leg, step mirror.Step) mirror.StepResult {
	s := w.session
	quiet := &idleLockReleaser{write: w, step: step}
	quiet.begin()
	w.invitation = wire.Reply(step.Text)
	w.client, w.accepted = w.accepted, nil
	if w.client == nil {
		s.reply(w.invitation)
		w.client = s.acceptData(w.transferRequest)
	} else {
		s.reportTransfer(w.client) // a backup's leg may be newer than the data connection
	}
	for _, l := range legs {
		s.encryptData(l, !w.lacksSession)
	}
	if isWhole := w.client != nil && s.tee(w.transferRequest, w.client, legs, quiet); !isWhole {
		w.client.reset()
		w.client = nil
	}
	quiet.end()
	return mirror.StepResult{HasFailed: quiet.lacksLocks, WasSilent: quiet.wasLong}
}

// idleLockReleaser releases the locks of a mirror.Transfer when the upload's client has been idle for too long.
type idleLockReleaser struct {
	write *writeExecutor
	step  mirror.Step

	timer      *time.Timer   // nil between two waits
	released   chan struct{} // closed when the timer has released the locks
	wasLong    bool          // the latest wait exceeded the step's Timeout
	lacksLocks bool
}

// begin starts waiting for the client. The caller must not use the write's locks until the wait ends.
func (r *idleLockReleaser) begin() {
	r.released = make(chan struct{})
	r.timer = time.AfterFunc(r.step.Timeout, func() {
		defer close(r.released)
		for _, name := range r.step.Exclusive {
			r.write.unlock(name)
		}
	})
}

// end ends the wait, if there is one.
func (r *idleLockReleaser) end() {
	if r.timer == nil {
		return
	}
	if r.wasLong = !r.timer.Stop(); r.wasLong {
		<-r.released
		r.lacksLocks = true
	}
	r.timer = nil
}

// interrupt ends the wait because the client has sent data, and reacquires the locks. It cannot wait for them indefinitely,
// because vsftpd makes their holder wait for this upload.
func (r *idleLockReleaser) interrupt() {
	if r.end(); r.wasLong {
		r.wasLong = false
		r.lacksLocks = r.write.lock(r.step) != nil
	}
}

// finish carries out mirror.Finish.
func (w *writeExecutor) finish(legs []*leg) mirror.Responses {
	s, r, client := w.session, w.transferRequest, w.client
	defer func() { s.uploadedAt = time.Now() }()
	isWhole := client != nil
	lagLimit := transferLagFactor * s.service.LagLimit()
	callSequentially(legs, lagLimit, func(l *leg) wire.Reply {
		if !isWhole || !l.endFile(client) {
			l.abortUpload()
		}
		if !l.isOpen() || isWhole && l.data == nil {
			return wire.Lost
		}
		return accepted
	})
	if isWhole {
		client.finish()
	}
	return callSequentially(legs, lagLimit, func(l *leg) wire.Reply {
		defer l.closeData()
		reply := l.endOfTransfer(l.data != nil)
		if reply.IsPositive() {
			l.data.readTickets()
		}
		if r.lastLeg == nil && reply != wire.Lost {
			r.lastLeg = l
		}
		return reply
	})
}

// tee copies the client's data to each server. It reports whether the client closed the data connection gracefully.
func (s *session) tee(r *transferRequest, client *dataConn, legs []*leg, quiet *idleLockReleaser) (isWhole bool) {
	buffer := buffers.Get().(*[bufferSize]byte)
	defer buffers.Put(buffer)
	for {
		client.allowStall()
		n, err := client.Read(buffer[:])
		s.sessionStatus.count(n, 0)
		r.countData(n)
		if n > 0 {
			quiet.interrupt()
			if !s.sendToAll(legs, buffer[:n]) {
				return false
			}
			quiet.begin()
		}
		if err != nil {
			return errors.Is(err, io.EOF)
		}
	}
}

// sendToAll sends data to all legs, and reports whether any server accepted it.
func (s *session) sendToAll(legs []*leg, data []byte) bool {
	var writers []uint16
	for _, taken := range callSequentially(legs, transferLagFactor*s.service.LagLimit(), func(l *leg) wire.Reply { return l.sendData(data) }) {
		if taken.Reply != wire.Lost {
			writers = append(writers, taken.Server)
		}
	}
	if len(writers) == 0 {
		return false
	}
	s.sessionStatus.writers.Store(&writers)
	return true
}

// sendData returns wire.Lost if the leg's data connection has failed. No later bytes are sent to that server.
func (l *leg) sendData(data []byte) wire.Reply {
	if l.data == nil {
		return wire.Lost
	}
	defer l.await()()
	if _, err := l.data.Write(data); err != nil {
		l.closeData()
		return wire.Lost
	}
	return accepted
}

// endFile closes the data connection in the same way as the client did, so that the server decides whether a missing
// close_notify means a truncated file.
func (l *leg) endFile(client *dataConn) (ok bool) {
	defer l.await()()
	return l.data != nil && l.data.closeWrite(!client.sawFIN) == nil
}

// abortUpload resets the data connection of an incomplete upload. The server is first given time to store what it was sent, so
// that all servers keep the same part of the file. ABOR would stop each server at a different offset.
func (l *leg) abortUpload() {
	if l.data == nil {
		return
	}
	defer l.await()()
	for l.data.hasUnacknowledged() {
		time.Sleep(drainTime / 10)
	}
	wait.Sleep(l.ctx, drainTime)
	l.closeData()
}
