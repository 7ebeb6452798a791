package relay

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/crypto/ssh"

	"sttcp/proxy/support/panics"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/sshproxy/tee"
	"sttcp/proxy/types/conn"
)

// Notices that the client receives on stderr.
const (
	driftedLine = "\r\nsttcp: this session now runs on another server, whose output has differed.\r\n"
	lostLine    = "sttcp: the server was lost, and no other one can continue this output.\r\n"
)

// lostStatus is the exit status after the server is lost. ssh uses the same status for its own errors. Some clients would
// report 0 if they received no status. A server that closes its connection together with a channel is also treated as lost, but
// OpenSSH does not do that.
const lostStatus = 255

// channel is a client's channel, together with its counterparts on the servers. The connection's mutex guards it.
type channel struct {
	conn      *connection
	kind      string
	isSession bool
	isForBoth bool // both servers must run it, or their data can drift apart
	tee       *tee.Tee
	changed   sync.Cond     // wakes the goroutines that read
	wake      chan struct{} // wakes serve
	timer     *time.Timer   // for the tee's deadline
	due       time.Time     // when timer fires; zero if it is not running

	client   ssh.Channel
	stderr   sync.Mutex // the library allows one writer for each stream
	sides    [tee.Legs]serverChannel
	upload   upload
	drifts   [tee.Legs]driftReport
	lastSeen channelState // the state that serve last saw
	primary  int

	pending      *tee.Input // the request whose reply the client is waiting for
	wantsPTY     bool
	hasProgram   bool // the client has requested a shell, command or subsystem
	isSFTP       bool
	copier       copier
	mayBeUndone  bool // a server's state has changed since the last data; see repeatDrift
	started      bool // data flows
	owesDrift    bool // driftedLine must be sent to the client
	clientKilled bool // the client has sent a signal
	inputEnded   bool // all of the client's data is queued
	closeQueued  bool
	closed       bool // the close has been sent to the client
}

// serverChannel is a channel at one server.
type serverChannel struct {
	channel        ssh.Channel // nil until it is open
	requests       <-chan *ssh.Request
	opening        bool
	refusal        error
	exit           *ssh.Request
	ended          chan struct{} // closed when the exit status arrives, or the channel closes without one
	determiningEnd bool          // a goroutine is determining how the channel ended
	reading        bool
	closing        bool
}

// channelState is the part of a channel's state that serve acts on. serve wakes only when this state changes, not for each
// piece of data.
type channelState struct {
	reply              tee.Reply
	result             tee.Result
	eof, done          bool
	hasRoom, owesDrift bool
	opening            bool // a server has not replied to the open request yet
	requests           [tee.Legs]<-chan *ssh.Request
}

// mayCloseAtEOF reports whether a client with this identification string (RFC 4253, 4.2) may close a session at the EOF, and so miss
// its exit status. PuTTY, Dropbear, libssh2 and a multiplexing OpenSSH do that. Only paramiko is known never to do it, and its users
// commonly read a command's output up to the EOF.
func mayCloseAtEOF(clientVersion string) bool {
	return !strings.HasPrefix(clientVersion, "SSH-2.0-paramiko_")
}

// addChannel returns a new channel, or nil if the connection has too many or has ended.
func (c *connection) addChannel(kind string, primary int, isForBoth bool) *channel {
	if c.slots >= MaxChannels || c.clientLeft {
		return nil
	}
	ch := &channel{conn: c, kind: kind, isSession: kind == "session", isForBoth: isForBoth, wake: make(chan struct{}, 1), primary: primary}
	ch.tee = tee.New(time.Now(), tee.Config{
		Primary: primary, HasBackup: isForBoth && c.hasEqualLegs(), IsTunnel: !ch.isSession, LagLimit: c.service.LagLimit(),
		MayCloseAtEOF: mayCloseAtEOF(string(c.peer.Conn.ClientVersion())), HasTurns: c.options.HasTurns,
	})
	ch.changed.L = &c.mu
	c.channels[ch] = struct{}{}
	c.slots++
	return ch
}

// update calls event under the connection's mutex, and then advances the channel's state machine.
func (ch *channel) update(event func(now time.Time)) {
	ch.conn.mu.Lock()
	defer ch.conn.mu.Unlock()
	now := time.Now()
	event(now)
	ch.advance()
	ch.conn.watchSoon(now)
}

// advance applies the tee's rules and starts the I/O that they require.
func (ch *channel) advance() {
	c, now := ch.conn, time.Now()
	for i, l := range c.legs {
		ch.tee.SetSilent(i, l.isSilent())
	}
	ch.tee.Advance(now)
	ch.queueClose(now)
	if primary := ch.tee.Primary(); primary != ch.primary {
		ch.primary = primary
		ch.owesDrift = ch.tee.OutputsHaveDiffered()
		if ch.isSession { // a tunnel also changes servers if its target refuses
			c.promote(primary)
		}
	}
	for i := range c.legs {
		ch.driveSide(i)
	}
	ch.checkUpload()
	ch.checkDrift()
	ch.setTimer(now)
	ch.changed.Broadcast()
	if ch.view() != ch.lastSeen {
		signal(ch.wake)
	}
	c.leaveUnwanted()
}

// driveSide sends a server its next inputs, starts reading its output, and closes its channel when the tee has dropped it.
func (ch *channel) driveSide(i int) {
	s := &ch.sides[i]
	for inputQueue := range tee.Lanes {
		if in := ch.tee.NextInput(i, inputQueue); in != nil {
			s.opening = s.channel == nil && s.refusal == nil // the first input is the open request
			ch.conn.spawn(func() {
				reply := in.Send(i)
				ch.update(func(now time.Time) { ch.tee.Sent(now, i, inputQueue, reply) })
			})
		}
	}
	if s.channel == nil {
		return
	}
	// Reading waits for the program's start, because the output of SFTP and rsync needs its own parser.
	isClosed := s.requests == nil && ch.client != nil
	if !s.reading && (ch.started || isClosed) {
		s.reading = true
		isSFTP, isRsync := ch.isSFTP, ch.copier.isRsyncUpload()
		for stream := range tee.Streams {
			ch.conn.spawn(func() { ch.readOutput(i, stream, isSFTP, isRsync) })
		}
	}
	if !s.closing && !ch.tee.Live(i) {
		s.closing = true
		ch.leaveSide(i)
	}
}

// leaveSide ends the channel at a server that the tee has dropped. Closing the channel would look like a regular EOF to a
// program that is still running. Instead, that program simply receives no more input, and the whole connection to the server is
// closed once no other channel needs it. A terminal's program gets a hangup instead of an EOF, so its channel can be closed.
func (ch *channel) leaveSide(i int) {
	c, l, s := ch.conn, ch.conn.legs[i], &ch.sides[i]
	switch {
	case !ch.hasProgram || !ch.tee.IsCut(i) || ch.wantsPTY:
		c.spawn(func() { _ = s.channel.Close() })
	case c.hasBackup():
		l.interrupted = append(l.interrupted, ch.programAt(i))
	case l.up: // the client still needs this connection
		p := ch.programAt(i)
		c.spawn(func() {
			if p.readsStream {
				p.terminate()
			}
			_ = s.channel.Close()
		})
	}
}

func (ch *channel) setTimer(now time.Time) {
	deadline := ch.tee.Deadline()
	isSooner := ch.due.IsZero() || deadline.Before(ch.due)
	if deadline.IsZero() || !isSooner {
		return
	}
	ch.due = deadline
	if ch.timer != nil {
		ch.timer.Reset(deadline.Sub(now))
		return
	}
	ch.timer = time.AfterFunc(deadline.Sub(now), func() {
		defer panics.Contain(ch.conn.abortAfterPanic)
		ch.update(func(time.Time) { ch.due = time.Time{} })
	})
}

func (ch *channel) view() channelState {
	v := channelState{result: ch.tee.Result(), eof: ch.tee.EOF(), done: ch.tee.Done(), hasRoom: ch.tee.HasRoom(tee.Requests),
		owesDrift: ch.owesDrift, opening: ch.sides[0].opening || ch.sides[1].opening,
		requests: [...]<-chan *ssh.Request{ch.sides[0].requests, ch.sides[1].requests}}
	if ch.pending != nil {
		v.reply = ch.tee.ReplyTo(ch.pending)
	}
	return v
}

// currentState returns the current state and records that the channel's goroutine has seen it.
func (ch *channel) currentState() channelState {
	ch.conn.mu.Lock()
	defer ch.conn.mu.Unlock()
	ch.lastSeen = ch.view()
	return ch.lastSeen
}

// channelOpener opens a channel at one server.
type channelOpener func(*leg) (ssh.Channel, <-chan *ssh.Request, error)

// open opens the channel at the servers. It returns the primary's refusal, or nil.
func (ch *channel) open(open channelOpener) *ssh.OpenChannelError {
	ch.update(func(now time.Time) {
		ch.pending = &tee.Input{InputQueue: tee.Requests, Send: func(i int) tee.Reply { return ch.openSide(i, open) }}
		ch.tee.Add(now, ch.pending)
	})
	for v := ch.currentState(); v.reply == tee.NoReply && v.result == tee.Open; v = ch.currentState() {
		<-ch.wake
	}
	ch.conn.mu.Lock()
	defer ch.conn.mu.Unlock()
	ch.pending = nil
	if s := &ch.sides[ch.primary]; s.channel == nil {
		return refusalOf(s.refusal)
	}
	return nil
}

func (ch *channel) openSide(i int, open channelOpener) tee.Reply {
	channel, requests, err := open(ch.conn.legs[i])
	s := &ch.sides[i]
	if err == nil {
		ch.update(func(time.Time) {
			s.channel = channel
			s.requests = requests
			s.ended = make(chan struct{})
			s.opening = false
		})
		return tee.Accepted
	}
	end, reply := tee.Lost, tee.NoReply
	if refusal, ok := errors.AsType[*ssh.OpenChannelError](err); ok {
		end = tee.Failed
		reply = tee.Refused
		if ch.kind == "direct-tcpip" && refusal.Reason == ssh.ConnectionFailed {
			// The backup may still be able to reach its own target.
			end = tee.Killed
			reply = tee.NoReply
		}
	}
	ch.update(func(time.Time) {
		s.refusal = err
		s.opening = false
		ch.tee.Drain(i, tee.Stdout)
		ch.tee.Drain(i, tee.Stderr)
		ch.tee.SetEnd(i, end)
	})
	return reply
}

// serve handles the channel requests of the client and the servers, and sends replies, EOF and the exit status to the client.
// It returns when the channel has ended on all sides. client is nil if the channel could not be opened.
func (ch *channel) serve(client ssh.Channel, requests <-chan *ssh.Request) {
	ch.update(func(time.Time) {
		ch.client = client
		if client == nil {
			ch.closed = true
			ch.inputEnded = true
			ch.tee.Abandon()
		}
		if client == nil || !ch.isSession {
			ch.start()
		}
	})
	if all := requests; all != nil {
		// After an abort, drain the client's requests. The SSH library notices a closed socket only after it has delivered
		// all requests, and until then a write could block on the channel's window.
		defer context.AfterFunc(ch.conn.aborted, func() { ssh.DiscardRequests(all) })()
	}
	var asked *ssh.Request // the client's request for ch.pending
	sentEOF, closed := false, client == nil
	for {
		v := ch.currentState()
		if asked != nil && (v.reply != tee.NoReply || v.result != tee.Open) {
			ch.reply(asked, v.reply == tee.Accepted)
			asked = nil
		}
		if v.owesDrift && !closed {
			ch.conn.locked(func() { ch.owesDrift = false })
			ch.write(tee.Stderr, []byte(driftedLine))
		}
		if v.result == tee.Complete && !closed {
			ch.sendExitStatus() // before the EOF, at which a client may close the channel
		}
		if v.eof && !sentEOF && !closed {
			sentEOF = true
			_ = client.CloseWrite()
		}
		if v.result != tee.Open && !closed {
			closed = true
			ch.closeClient(v.result)
		}
		if v.done {
			break
		}
		next := requests
		if asked != nil || !v.hasRoom {
			next = nil
		}
		select {
		case r := <-next:
			if r == nil {
				requests = nil
				ch.update(func(time.Time) { ch.tee.Abandon(); ch.start() })
			} else if ch.forwardRequest(r) {
				asked = r
			}
		case r := <-v.requests[0]:
			ch.handleServerRequest(0, r)
		case r := <-v.requests[1]:
			ch.handleServerRequest(1, r)
		case <-ch.wake:
		}
	}
	if requests != nil {
		ch.conn.spawn(func() { ssh.DiscardRequests(requests) })
	}
	ch.remove()
}

// forwardRequest queues a client request and reports whether it expects a reply.
func (ch *channel) forwardRequest(r *ssh.Request) bool {
	in := &tee.Input{InputQueue: tee.Requests, Size: len(r.Type) + len(r.Payload), Send: func(i int) tee.Reply {
		if ch.sides[i].channel == nil {
			return tee.NoReply
		}
		ok, err := ch.sides[i].channel.SendRequest(r.Type, r.WantReply, r.Payload)
		switch {
		case err != nil || !r.WantReply:
			return tee.NoReply
		case ok:
			return tee.Accepted
		}
		return tee.Refused
	}}
	ch.update(func(now time.Time) {
		ch.tee.Add(now, in)
		if r.WantReply {
			ch.pending = in
		}
		switch r.Type {
		case "pty-req":
			ch.wantsPTY = true
		case "eow@openssh.com":
			ch.tee.StopReading()
		case "signal":
			ch.clientKilled = true
		case "shell", "exec", "subsystem":
			ch.startProgram(r.Type, firstString(r.Payload))
		}
	})
	return r.WantReply
}

func (ch *channel) reply(r *ssh.Request, ok bool) {
	ch.conn.locked(func() {
		ch.pending = nil
		if r.Type == "pty-req" {
			ch.wantsPTY = ok
		}
	})
	_ = r.Reply(ok, nil)
}

// startProgram records what kind of program the client has requested.
func (ch *channel) startProgram(request, argument string) {
	if ch.started {
		return
	}
	ch.hasProgram = true
	ch.isSFTP = request == "subsystem" && argument == "sftp"
	if request == "exec" {
		ch.copier = copierOf(argument)
	}
	switch {
	case ch.isSFTP:
		ch.tee.SetFramed()
	case ch.wantsPTY:
		ch.tee.SetTerminal()
	}
	ch.start()
}

// start begins forwarding the client's data. The SSH library delivers data and requests separately, so data forwarded any
// earlier could overtake the request that starts the program.
func (ch *channel) start() {
	if !ch.started && ch.client != nil {
		ch.conn.spawn(ch.readInput)
	}
	ch.started = true
}

// handleServerRequest stores a server's exit status and refuses its other requests. A nil r means that the channel was closed.
func (ch *channel) handleServerRequest(i int, r *ssh.Request) {
	if r != nil {
		ch.conn.refuse(r)
		if r.Type != "exit-status" && r.Type != "exit-signal" {
			return
		}
	}
	ch.update(func(time.Time) {
		s := &ch.sides[i]
		if s.exit == nil {
			s.exit = r
			close(s.ended)
		}
		if r == nil {
			s.requests = nil
		}
	})
}

// determineEnd determines how a server ended the channel, once one of its streams has ended. The library reports a lost
// connection as the end of each channel, and sshd may send the exit status before the last output. Only a reply to a later
// keep-alive therefore proves that the output is complete.
func (ch *channel) determineEnd(i int) {
	l, s, end := ch.conn.legs[i], &ch.sides[i], tee.Lost
	if l.answers() {
		ch.update(func(time.Time) { ch.tee.ConfirmEOF(i) })
		<-s.ended
		var exit *ssh.Request
		var isIntended bool
		ch.conn.locked(func() { exit, isIntended = s.exit, ch.clientKilled })
		if exit != nil {
			end = endOf(exit, isIntended)
		} else if l.answers() {
			end = tee.Closed
		}
	}
	ch.update(func(time.Time) { ch.tee.SetEnd(i, end) })
}

// endOf classifies an exit-status or exit-signal (RFC 4254, section 6.10). isIntended is true if the client sent a signal.
func endOf(exit *ssh.Request, isIntended bool) tee.ChannelEnd {
	var isKilled bool
	if exit.Type == "exit-signal" {
		isKilled = !slices.Contains([]string{"INT", "QUIT", "PIPE"}, firstString(exit.Payload))
	} else if len(exit.Payload) == 4 {
		status := binary.BigEndian.Uint32(exit.Payload)
		if status == 0 {
			return tee.Succeeded
		}
		const shellSignal, sigKill, sigTerm = 128, 9, 15
		isKilled = status == shellSignal+sigKill || status == shellSignal+sigTerm
	}
	if isKilled && !isIntended {
		return tee.Killed
	}
	return tee.Failed
}

// sendExitStatus sends the client the primary's exit status, if the primary sent one.
func (ch *channel) sendExitStatus() {
	var exit *ssh.Request
	ch.conn.locked(func() { exit = ch.sides[ch.primary].exit })
	if exit != nil {
		_, _ = ch.client.SendRequest(exit.Type, false, exit.Payload)
	}
}

// closeClient closes the client's channel. If the channel could not continue, it first sends the client an error.
func (ch *channel) closeClient(result tee.Result) {
	c := ch.conn
	isLost := result == tee.ServerLost || result == tee.OutputsDiffer
	endsConnection := false
	c.locked(func() {
		if !isLost {
			return
		}
		reason := conn.EndServerLost
		if result == tee.OutputsDiffer {
			reason = conn.EndDiffers
		}
		c.fail(termination.CloseReason{Reason: reason, Detail: "a channel could not continue"})
		if !ch.isSession {
			c.failTunnel()
		}
		endsConnection = c.broken
	})
	if isLost && ch.isSession {
		ch.write(tee.Stderr, []byte(lostLine))
		_, _ = ch.client.SendRequest("exit-status", false, binary.BigEndian.AppendUint32(nil, lostStatus))
	}
	if !endsConnection {
		_ = ch.client.Close()
	}
	c.locked(func() { ch.closed = true })
	signal(c.wake)
}

// remove removes the channel when the tee is done. The channel keeps its slot until the servers have closed it too.
func (ch *channel) remove() {
	c := ch.conn
	c.locked(func() { delete(c.channels, ch) })
	signal(c.wake)
	for v := ch.currentState(); v.opening || v.requests[0] != nil || v.requests[1] != nil; v = ch.currentState() {
		select {
		case r := <-v.requests[0]:
			ch.handleServerRequest(0, r)
		case r := <-v.requests[1]:
			ch.handleServerRequest(1, r)
		case <-ch.wake:
		}
	}
	c.locked(func() {
		c.slots--
		if ch.timer != nil {
			ch.timer.Stop()
		}
	})
}
