package relay

import (
	"bytes"
	"slices"
	"time"

	"golang.org/x/crypto/ssh"

	"sttcp/proxy/support/panics"
	"sttcp/proxy/termination/sshproxy/tee"
)

// This file handles drift: a channel had different results on the two servers, so their data may differ.

// driftReport records whether a missed upload or drift has been reported to the daemon, and at which stage of the channel.
type driftReport uint8

const (
	unreported driftReport = iota
	reportedEarly
	reportedAtEnd // reported again, in case an operator has since declared the server ready
)

func (ch *channel) dueReport() driftReport {
	if ch.tee.Done() {
		return reportedAtEnd
	}
	return reportedEarly
}

// driftReasons complete the sentence "the server may differ from the others, because".
var driftReasons = [...]string{
	tee.Absent:      "it has missed an SSH command",
	tee.Interrupted: "an SSH command was interrupted there",
	tee.Late:        "an SSH command was still running there when its client continued",
	tee.OtherEnd:    "an SSH command had a different exit status there",
	tee.OtherOutput: "an SSH command had different output there",
}

// checkDrift reports the servers that may have different data because of this channel.
func (ch *channel) checkDrift() {
	if mayChangeData := ch.hasProgram || ch.tee.HasData(); !ch.isForBoth || !mayChangeData {
		return
	}
	due := ch.dueReport()
	for i, done := range ch.drifts {
		if done < due && ch.driftOf(i) != tee.NoDrift {
			ch.drifts[i] = due
			ch.reportDrift(i, done == unreported)
		}
	}
}

// repeatDrift reports the channel's drift again before more data, if an operator may have declared the server ready since.
// Otherwise a terminal that stays open for days would keep running commands that a server in use never gets.
func (ch *channel) repeatDrift() {
	for i, done := range ch.drifts {
		if ch.mayBeUndone && done != unreported && ch.driftOf(i) != tee.NoDrift {
			ch.reportDrift(i, false)
		}
	}
	ch.mayBeUndone = false
}

func (ch *channel) reportDrift(i int, isNew bool) {
	for _, server := range ch.conn.serversOf(i) {
		ch.conn.service.ReportDrift(server, driftReasons[ch.driftOf(i)], isNew)
	}
}

// driftOf returns why the server of leg i may have different data because of this channel, or tee.NoDrift.
func (ch *channel) driftOf(i int) tee.DriftReason {
	drift := ch.tee.Drift(i)
	switch {
	case drift != tee.NoDrift && drift != tee.OtherOutput:
		return drift
	case i != ch.tee.Primary() && ch.haveFailedDifferently():
		return tee.OtherEnd
	case !ch.isOutputEvidence():
		return tee.NoDrift
	}
	return drift
}

// haveFailedDifferently reports whether the program has failed on both servers, but with different exit statuses.
func (ch *channel) haveFailedDifferently() bool {
	a, b := ch.sides[0].exit, ch.sides[1].exit
	haveFailed := ch.tee.EndOf(0) == tee.Failed && ch.tee.EndOf(1) == tee.Failed
	return haveFailed && a != nil && b != nil && !bytes.Equal(a.Payload, b.Payload)
}

// isOutputEvidence reports whether different outputs suggest different data. Unless the servers keep data, a command without
// input is assumed to be a query, such as `uptime`.
//
// The output of rsync has a random seed, so it always differs. A download or a dry run changes nothing, and checkUpload judges
// an upload, provided that both outputs could be parsed.
func (ch *channel) isOutputEvidence() bool {
	if ch.copier.isRsync && ch.copier.isLast {
		isParsed := ch.upload.requests[0] != nil && ch.upload.requests[1] != nil
		return ch.copier.receives && ch.tee.Done() && !isParsed
	}
	return ch.conn.options.KeepsData || ch.tee.HasData()
}

// serversOf returns the ID of the server of leg i. If the connection should have a second leg but never had one, serversOf
// returns all other servers, because all of them missed the channel.
func (c *connection) serversOf(i int) (ids []uint16) {
	if i < len(c.legs) {
		return []uint16{c.legs[i].Server}
	}
	if c.service.Legs() < tee.Legs {
		return nil
	}
	servers, _ := c.service.Servers()
	for _, s := range servers {
		if s.ID != c.legs[0].Server {
			ids = append(ids, s.ID)
		}
	}
	return ids
}

// remoteProgram is a channel's program at a server that is about to lose its connection.
type remoteProgram struct {
	channel ssh.Channel
	ended   <-chan struct{}
	// readsStream is true if the program could mistake the loss of the connection for the regular end of its input, even if no
	// input has arrived yet. It is false for a terminal, which receives a hangup, and for SFTP, whose requests have lengths.
	readsStream bool
	isCutShort  bool // it received data, but not the EOF
}

func (ch *channel) programAt(i int) remoteProgram {
	s := &ch.sides[i]
	hasData, hasGotEnd := ch.tee.HasData(), ch.tee.HasGotEnd(i)
	readsStream := (hasData || !hasGotEnd) && !ch.wantsPTY && !ch.isSFTP
	return remoteProgram{channel: s.channel, ended: s.ended, readsStream: readsStream, isCutShort: readsStream && hasData && !hasGotEnd}
}

// terminate signals a program (RFC 4254, 6.9), so that `cat >tmp && mv tmp data` does not reach mv. OpenSSH supports this since
// version 7.9, except for forced commands.
func (p remoteProgram) terminate() {
	_, _ = p.channel.SendRequest("signal", false, ssh.Marshal(struct{ Name string }{string(ssh.SIGTERM)}))
}

// disconnect ends the connection at one server.
func (c *connection) disconnect(i int) {
	l := c.legs[i]
	programs := l.interrupted
	l.interrupted = nil
	for ch := range c.channels {
		if ch.hasProgram && ch.tee.Live(i) && ch.sides[i].channel != nil {
			programs = append(programs, ch.programAt(i))
		}
	}
	programs = slices.DeleteFunc(programs, func(p remoteProgram) bool { return !p.readsStream })
	c.disconnecting.Go(func() {
		defer panics.Contain(c.abortAfterPanic)
		defer l.Conn.Close()
		l.endPrograms(programs, tee.TimeoutFactor*c.service.LagLimit())
	})
}

// endPrograms waits until the programs have ended. A program with truncated input is sent SIGTERM immediately, and the other
// programs after the timeout. The connection must stay open until then: sshd discards its buffered input when the connection
// ends, and a stalled server may not have handled the signal yet.
func (l *leg) endPrograms(programs []remoteProgram, timeout time.Duration) {
	isLate := time.After(timeout)
	giveUp := time.AfterFunc(2*timeout, func() { _ = l.Conn.Close() }) // from the gateway's point of view, this ends all programs
	defer giveUp.Stop()
	for _, p := range programs {
		if p.isCutShort {
			p.terminate()
		}
	}
	for _, p := range programs {
		select {
		case <-p.ended:
		case <-isLate:
			for _, each := range programs {
				each.terminate()
			}
			l.answers()
			return
		}
	}
}
