package relay

import (
	"io"

	"sttcp/proxy/termination/sshproxy/rsync"
	"sttcp/proxy/termination/sshproxy/sftp"
	"sttcp/proxy/termination/sshproxy/tee"
)

// maxPreamble is an upper bound on what scp and rsync send before the first byte of a file.
const maxPreamble = 8 << 10

// upload is what is known about the files that a channel sends to the servers.
type upload struct {
	writes  [tee.Legs]sftp.WriteCounter // of SFTP
	reports [tee.Legs]driftReport

	firstByte byte                          // first byte of the client's data; for rsync, the protocol version
	requests  [tee.Legs]*rsync.FileRequests // nil until a leg's whole output has been parsed as rsync's
}

// readRequests offers the output of a receiving rsync, until it ends or cannot be understood.
func (ch *channel) readRequests(i int) {
	requests, ok := rsync.Read(io.TeeReader(ch.sides[i].channel, teeWriter{ch, i}), func() (version byte) {
		ch.conn.locked(func() { version = ch.upload.firstByte })
		return version
	})
	if ok {
		ch.conn.locked(func() { ch.upload.requests[i] = &requests })
	}
}

// teeWriter is an io.Writer that passes its bytes to the tee, as one server's standard output.
type teeWriter struct {
	ch  *channel
	leg int
}

func (w teeWriter) Write(data []byte) (int, error) {
	w.ch.offer(w.leg, tee.Stdout, tee.OutputChunk{Data: data})
	return len(data), nil
}

// lacksRequestedFile reports whether leg i is a backup whose rsync requested a file that the client never sent. This applies
// only if the primary succeeded, because an interrupted primary may simply not have reached the file.
func (ch *channel) lacksRequestedFile(i int) bool {
	own, other := ch.upload.requests[i], ch.upload.requests[1-i]
	if own == nil || other == nil || i == ch.tee.Primary() {
		return false
	}
	return ch.tee.EndOf(1-i) == tee.Succeeded && own.LacksFile(*other)
}

// checkUpload reports the servers that missed part of an upload.
func (ch *channel) checkUpload() {
	due := ch.dueReport()
	for i, done := range ch.upload.reports {
		if done < due && ch.hasMissed(i) {
			ch.upload.reports[i] = due
			for _, server := range ch.conn.serversOf(i) {
				ch.conn.service.ReportMissedUpload(server)
			}
		}
	}
}

// hasMissed reports whether server i has permanently missed uploaded data that the other server has stored.
func (ch *channel) hasMissed(i int) bool {
	if ch.tee.MayHoldPartialFile(i) {
		return true
	}
	isOver := !ch.tee.Live(i)
	if ch.isSFTP {
		own, other := &ch.upload.writes[i], &ch.upload.writes[1-i]
		return own.Stored < other.Stored && (isOver || own.Answered >= other.Answered)
	}
	if ch.lacksRequestedFile(i) {
		return true
	}
	if !ch.copier.receives || !isOver || ch.tee.EndOf(i) == tee.Succeeded {
		return false
	}
	otherHasMore := ch.tee.Fed(1-i) > ch.tee.Fed(i)+maxPreamble
	return ch.tee.EndOf(1-i) == tee.Succeeded || otherHasMore && ch.tee.EndOf(i) != tee.Failed
}
