package ftpproxy

import (
	cryptorand "crypto/rand"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"sttcp/proxy/support/wait"
	"sttcp/proxy/termination/ftpproxy/wire"
)

// This file finds the true end of a reply. Servers copy file names into their replies without escaping them, so a name can look
// like the last line of the reply, and further names can look like the replies to later commands. A forged reply to PASV would
// direct the gateway to another program on the server, and a forged refusal of a write would make a server stale. The gateway
// therefore follows a suspicious reply with a fence, a random sequence of commands whose replies cannot be forged (see
// wire.Fence).

// namelessVerbs are the commands whose replies contain no file names. Two replies may follow NOOP; see allowsCR and endOfTransfer.
var namelessVerbs = []string{"NOOP", "FEAT", "HELP", "QUIT"}

// needsFence reports whether a reply that the leg has just received may have more lines.
func (l *leg) needsFence(reply wire.Reply) bool {
	switch {
	case l.owesReply, !l.isLoggedIn, slices.Contains(namelessVerbs, l.lastVerb):
		return false
	case l.lastVerb == "STAT" && reply.IsMultiline(): // a listing has many names, and the server may pause after any of them
		return true
	case wire.Command{Verb: l.lastVerb}.Kind() == wire.Directory && reply.IsPositive(): // a folder's message makes the reply long
		return l.control.reader.HasMore()
	}
	return l.control.reader.ReplyMayContinue()
}

// readUpToFence returns the whole reply that begins with first. If the fence fails, first is still valid, and the session learns of
// the connection's end at its next read, as if the server had closed the connection after its reply.
func (l *leg) readUpToFence(first wire.Reply) wire.Reply {
	fence := wire.Fence{Name: cryptorand.Text(), Changes: rand.Uint64()}   // both generators are unpredictable
	interrupt := func() { _ = l.control.SetReadDeadline(time.Unix(1, 0)) } // it fails only if the socket is closed
	stop := func() bool { return true }
	rest, err := l.control.reader.UpToFence(fence, func(line string) {
		stop()
		l.control.send(line)
		stop = wait.AfterRunning(l.service.LagLimit(), interrupt)
	})
	stop()
	_ = l.control.SetReadDeadline(time.Time{})
	if err == nil {
		return first.Extend(rest)
	}
	last := readResult[wire.Reply]{err: err}
	if farewell, _ := wire.NewReader(strings.NewReader(rest)).Reply(); farewell.AnnouncesClose() {
		last.message = farewell
	}
	l.control.end(last)
	return first
}
