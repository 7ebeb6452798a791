package ftpfront

import (
	"errors"
	"io"
	"time"

	"sttcp/proxy/front/ftpfront/mirror"
	"sttcp/proxy/front/ftpfront/wire"
	"sttcp/proxy/support/wait"
)

// settleTime lets a server read the last bytes of a broken upload from its socket.
const settleTime = 100 * time.Millisecond

// upload carries out mirror.Transfer.
func (s *session) upload(r *request, legs []*leg) mirror.Responses {
	defer func() { s.uploadedAt = time.Now() }()
	client := s.openData(r)
	for _, l := range legs {
		s.encryptData(l, client.hasResumed())
	}
	isWhole := client != nil && s.tee(r, client, legs)
	if !isWhole {
		client.reset()
	}
	lagLimit := patience * s.service.LagLimit()
	atAll(legs, lagLimit, func(l *leg) wire.Reply {
		if !isWhole || !l.endFile(client) {
			l.breakOff()
		}
		if !l.isOpen() || isWhole && l.data == nil {
			return wire.Lost
		}
		return accepted
	})
	if isWhole {
		client.finish()
	}
	return atAll(legs, lagLimit, func(l *leg) wire.Reply {
		defer l.closeData()
		reply := l.endOfTransfer(l.data != nil)
		if r.lastLeg == nil && reply != wire.Lost {
			r.lastLeg = l
		}
		return reply
	})
}

// tee gives each server the client's bytes. It reports whether the client has ended them in order.
func (s *session) tee(r *request, client *dataConn, legs []*leg) (isWhole bool) {
	buffer := buffers.Get().(*[bufferSize]byte)
	defer buffers.Put(buffer)
	for {
		client.allowStall()
		n, err := client.Read(buffer[:])
		s.shown.count(n, 0)
		r.countData(n)
		if n > 0 && !s.sendToAll(legs, buffer[:n]) {
			return false
		}
		if err != nil {
			return errors.Is(err, io.EOF)
		}
	}
}

// sendToAll reports whether any server has taken the data.
func (s *session) sendToAll(legs []*leg, data []byte) bool {
	var writers []uint16
	for _, taken := range atAll(legs, patience*s.service.LagLimit(), func(l *leg) wire.Reply { return l.sendData(data) }) {
		if taken.Reply != wire.Lost {
			writers = append(writers, taken.Server)
		}
	}
	if len(writers) == 0 {
		return false
	}
	s.shown.writers.Store(&writers)
	return true
}

// sendData returns wire.Lost if the leg's data connection has failed. The server then gets no later bytes either.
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

// endFile ends the data as the client has done. So the server decides whether a missing close_notify means a truncated file.
func (l *leg) endFile(client *dataConn) (ok bool) {
	defer l.await()()
	return l.data != nil && l.data.closeWrite(!client.sawFIN) == nil
}

// breakOff resets the data connection of an incomplete upload. The server first gets the time to store what it was sent, so that
// all servers keep the same part of the file. ABOR would stop each server at another byte.
func (l *leg) breakOff() {
	if l.data == nil {
		return
	}
	defer l.await()()
	for l.data.hasUnacknowledged() {
		time.Sleep(settleTime / 10)
	}
	wait.Sleep(l.ctx, settleTime)
	l.closeData()
}
