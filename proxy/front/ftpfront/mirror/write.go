package mirror

import (
	"fmt"
	"path"
	"slices"
	"time"

	"sttcp/proxy/front/ftpfront/wire"
)

// The replies that the gateway gives by itself.
const (
	Aborted     wire.Reply = "426 The transfer was aborted."
	Unavailable wire.Reply = "450 A server is not ready for this command; try again later."
	Unconfirmed wire.Reply = "451 The server was lost; the command may or may not have been executed."
)

const (
	// longestTurn is how long a write can delay the writes of other files.
	longestTurn = time.Second
	// Fresh is how long a server that has replied counts as ready. Afterwards its idle timeout may have ended the session.
	Fresh = time.Second
	// The pauses between the attempts to prepare the servers.
	shortestPause, longestPause = 10 * time.Millisecond, 500 * time.Millisecond
)

// Write describes a command that may change files.
type Write struct {
	Command    wire.Command
	Prefix     wire.Command // REST or RNFR, or the zero value
	User       string
	Directory  string // the absolute working directory, or "" for the directory of the login
	IsMirrored bool   // false: the service has one leg, so there is nothing to order or compare
	LagLimit   time.Duration
}

// execution is a Write on its way through the servers.
type execution struct {
	Write
	do      func(Step) Outcome
	servers []uint16 // those that have agreed so far, the primary first
	// hasIntruded means that an upload goes on although another upload of the same base name is in flight.
	hasIntruded bool
	// overwrites means that an upload begins inside its file, so the length does not show how far it has come.
	overwrites bool
}

// Run executes the write by calling do for each step. It returns the client's final reply, which is wire.Lost if no server is left.
func (w Write) Run(do func(Step) Outcome) wire.Reply {
	e := &execution{Write: w, do: do}
	if !e.lockPath() || do(Step{Action: Begin}).HasFailed {
		return Aborted
	}
	e.lockBaseNames() // after the freeze, in which these locks would time out
	if reply := e.awaitTurn(); !reply.IsPositive() {
		return reply
	}
	if reply := e.sendPreliminaries(); !reply.IsPositive() {
		return reply
	}
	if w.Command.Kind() == wire.Upload {
		return e.upload()
	}
	return e.conclude(e.atServers(Ask, w.Command.String()))
}

func (e *execution) atServers(action Action, text string) Responses {
	return e.do(Step{Action: action, Servers: e.servers, Text: text}).Responses
}

func (e *execution) lock(name string, timeout time.Duration) Outcome {
	if !e.IsMirrored {
		return Outcome{}
	}
	return e.do(Step{Action: Lock, Text: name, Timeout: timeout})
}

// lockPath waits without a limit for an upload that certainly concerns the same file, because each server could mix two uploads
// in its own way. It returns false if the client has given up.
func (e *execution) lockPath() bool {
	var file string
	switch {
	case e.Command.Kind() == wire.Upload:
		file = e.Command.Argument
	case e.Prefix.Verb != "": // under its new name, the file would be open to a second upload
		file = e.Prefix.Argument
	default:
		return true
	}
	if !path.IsAbs(file) {
		file = path.Join("/", e.Directory, file)
	}
	return !e.lock(fmt.Sprintf("path %q %s", e.User, path.Clean(file)), 0).HasFailed
}

// lockBaseNames waits briefly for the writes that may concern the same file. One file can have several paths: each user may have
// another root, a directory may be a link, and a server may ignore case. Renames and deletions take part, because some servers
// create a file only at the end of its upload.
func (e *execution) lockBaseNames() {
	names := []string{wire.BaseName(e.Command.Argument)}
	switch {
	case e.Command.Kind() == wire.Upload:
		if e.hasIntruded = e.lock("upload "+names[0], longestTurn).HasFailed; e.hasIntruded {
			return
		}
	case e.Prefix.Verb != "":
		names = append(names, wire.BaseName(e.Prefix.Argument))
	case e.Command.Verb != "DELE":
		return
	}
	slices.Sort(names) // one order prevents a deadlock
	for _, name := range slices.Compact(names) {
		e.lock("name "+name, longestTurn)
	}
}

// awaitTurn prepares the servers, and takes the lock Order. A server gets several attempts, because a quick restart or a passing
// lack of ports must not make it stale.
func (e *execution) awaitTurn() wire.Reply {
	mayPass := func(r wire.Reply) bool { return r == wire.Lost || r.IsOverload() }
	prepared := e.do(Step{Action: Prepare})
	for waited := prepared.Took; prepared.Responses.any(mayPass) && waited < e.LagLimit; {
		pause := min(shortestPause+waited, longestPause)
		if e.do(Step{Action: Pause, Timeout: pause}).HasFailed {
			return Aborted
		}
		prepared = e.do(Step{Action: Prepare})
		waited += pause + prepared.Took
	}
	reply := e.retainReady(prepared.Responses)
	if !reply.IsPositive() {
		return reply
	}
	switch locked := e.lock(Order, 0); {
	case locked.HasFailed:
		return Aborted
	case prepared.Took+locked.Took > Fresh:
		return e.retainReady(e.atServers(Prepare, ""))
	}
	return reply
}

// retainReady keeps the servers that are ready. The write fails if the primary is not ready. It also fails if any server is
// overloaded, because a stranger could otherwise make that server stale by filling it with connections.
func (e *execution) retainReady(all Responses) wire.Reply {
	if all.Leading().IsNegative() || all.any(wire.Reply.IsOverload) {
		return Unavailable
	}
	return e.retain(all.where(wire.Reply.IsPositive))
}

// retain keeps the servers that have given some responses, and returns the first reply.
func (e *execution) retain(chosen Responses) wire.Reply {
	e.servers = chosen.servers()
	return chosen.Leading()
}

// followPrimary keeps the servers whose replies mean the same as the primary's reply, and returns that reply.
func (e *execution) followPrimary(all Responses) wire.Reply {
	leading := all.Leading()
	switch {
	case leading == wire.Lost:
		return wire.Lost
	case leading.IsNegative():
		return e.retain(all.where(wire.Reply.IsNegative))
	}
	return e.retain(all.where(func(r wire.Reply) bool { return r.Class() == leading.Class() }))
}

// sendPreliminaries sends the commands that come before the write and change nothing, up to the first error. CWD is among
// them, because another client may have replaced the directory between the moments at which the servers have entered it.
func (e *execution) sendPreliminaries() wire.Reply {
	reply := wire.Reply("200 Nothing to send.")
	if e.Directory != "" && e.hasRelativePath() {
		reply = e.followPrimary(e.atServers(Enter, ""))
	}
	if continuesFile := e.Command.Verb == "APPE" || e.Prefix.Verb == "REST"; continuesFile && reply.IsPositive() {
		size := e.compare(Size)
		e.overwrites = e.Prefix.Verb == "REST" && size != wire.Reply("213 "+e.Prefix.Argument)
	}
	if e.Prefix.Verb != "" && reply.IsPositive() {
		reply = e.followPrimary(e.atServers(Ask, e.Prefix.String()))
	}
	if reply == wire.Lost {
		return Unavailable
	}
	return reply
}

func (w Write) hasRelativePath() bool {
	return !path.IsAbs(w.Command.Argument) || w.Prefix.Verb == "RNFR" && !path.IsAbs(w.Prefix.Argument)
}

// conclude decides about the replies to a command. The primary's refusal wins. If no server has accepted the command, no server
// becomes stale, so a client without the permission to write cannot take a server out.
func (e *execution) conclude(all Responses) wire.Reply {
	reply := e.followPrimary(all)
	hasChangedFiles := func(r wire.Reply) bool { return r.IsPositive() && (e.Command.Verb != "MDTM" || !r.IsFileTime()) }
	if reply != wire.Lost && !all.any(hasChangedFiles) {
		return reply
	}
	return e.confirm(reply)
}

// upload begins the transfer in the order of all writes, and then lets other writes go on. A server that stores the whole file
// wins, also against the primary.
func (e *execution) upload() wire.Reply {
	name := wire.BaseName(e.Command.Argument)
	stamp := e.do(Step{Action: Stamp, Text: name}).Stamp
	// vsftpd does not reply before the downloads of the same file have ended.
	opened := e.do(Step{Action: Open, Servers: e.servers, Text: e.Command.String(), Timeout: longestTurn})
	if opened.Responses.Leading().Class() != wire.Preliminary {
		return e.conclude(opened.Responses)
	}
	invitation := e.followPrimary(opened.Responses)
	ends := e.atServers(Transfer, string(invitation))
	// Only the last of several overlapping uploads sees the final files. So an upload that has left the order tells the others.
	if e.hasIntruded || opened.HasFailed {
		e.do(Step{Action: Touch, Text: name})
	}
	mayHaveOverlapped := e.do(Step{Action: Stamp, Text: name}).Stamp != stamp
	if stored := ends.where(wire.Reply.IsPositive); len(stored) > 0 {
		ends = stored
	}
	reply := e.followPrimary(ends)
	if reply.IsNegative() || reply.IsPositive() && mayHaveOverlapped {
		e.compareFiles(mayHaveOverlapped || e.overwrites)
	}
	return e.confirm(reply)
}

// compareFiles keeps the servers at which the upload is known to have left the same file as at the primary. needsDigest
// means that files of equal length may still differ.
func (e *execution) compareFiles(needsDigest bool) {
	if len(e.servers) == 1 {
		return
	}
	e.lock(Order, longestTurn) // without the lock, a concurrent deletion can cause a false alarm, but nothing worse
	size := e.compare(Size)
	e.do(Step{Action: Unlock, Text: Order})
	switch {
	case size.IsNoSuchFile() && !needsDigest: // some servers delete an incomplete file
	case !size.IsPositive():
		e.servers = e.servers[:1]
	case needsDigest && !e.compare(Digest).IsPositive() && len(e.servers) > 1:
		e.do(Step{Action: Doubt, Servers: e.servers[1:]})
	}
}

// compare keeps the servers that tell the same about the upload's file as the primary does, and returns the primary's reply. A
// single server is not asked.
func (e *execution) compare(property Action) wire.Reply {
	if len(e.servers) == 1 {
		return wire.Lost
	}
	all := e.atServers(property, e.Command.Argument)
	if leading := all.Leading(); leading.IsPositive() {
		return e.retain(all.where(func(r wire.Reply) bool { return r == leading }))
	}
	return e.followPrimary(all)
}

// confirm returns the client's reply when all servers that have left the write are stale. If all servers were lost, each may
// have come to another point, so only one server is kept: a server that works, if there is any.
func (e *execution) confirm(reply wire.Reply) wire.Reply {
	if reply == wire.Lost {
		working := e.do(Step{Action: Prepare}).Responses.where(wire.Reply.IsPositive)
		e.servers = append(working.servers(), e.servers...)[:1]
		reply = Unconfirmed
	}
	if e.IsMirrored && e.do(Step{Action: Keep, Servers: e.servers}).HasFailed {
		return Unconfirmed
	}
	return reply
}
