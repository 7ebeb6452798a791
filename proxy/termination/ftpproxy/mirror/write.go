package mirror

import (
	"path"
	"time"

	"sttcp/proxy/termination/ftpproxy/wire"
)

// The replies that the gateway generates itself.
const (
	Aborted     wire.Reply = "426 The transfer was aborted."
	Unavailable wire.Reply = "450 A server is not ready for this command; try again later."
	TooDeep     wire.Reply = "550 The path has too many elements."
	Dismissed   wire.Reply = "421 The server has ended the session."
	Unconfirmed wire.Reply = "451 The server was lost; the command may or may not have been executed."
)

const (
	// maxLockWait is how long a write waits for another write with the same base name, which may be a different file. It also
	// limits how long silent servers can prolong an order lock.
	maxLockWait = time.Second
	// noWait is the Timeout of a lock that is taken only if it is free.
	noWait = time.Nanosecond
	// longestSilence is how long an idle upload keeps its file locked against the user's other sessions. The client's link may have
	// dropped, but the client may also just have paused, so the upload is not aborted.
	longestSilence = 3 * time.Second
	// Fresh is how long a server that has replied is assumed to be ready. Afterwards its idle timeout may have ended the session.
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
	IsMirrored bool   // false with one leg, where there is nothing to order or compare
	LagLimit   time.Duration
}

// writeExecution is the state of a Write that is being executed.
type writeExecution struct {
	Write
	do      func(Step) StepResult
	servers []uint16 // the servers that have agreed so far, primary first
	// bases and folders are the result of Write.names.
	bases, folders []string
	// contested lists the names for which the write proceeded although another write to that name was in flight.
	contested []string
	// stamps holds the values of the watched stamps from before the servers received the command.
	stamps map[string]uint64
	// overwrites means that an upload begins inside its file, so the length does not show its progress.
	overwrites bool
}

// Run executes the write by calling do for each step. It returns the client's final reply, which is wire.Lost if no server is left.
func (w Write) Run(do func(Step) StepResult) wire.Reply {
	e := &writeExecution{Write: w, do: do}
	e.bases, e.folders = w.names()
	if w.IsMirrored && e.isTooDeep() {
		return TooDeep
	}
	// An upload in flight may wait for its path, so a write that holds a path must never wait for the end of a freeze.
	if do(Step{Action: Begin}).HasFailed || !e.lockPath() {
		return Aborted
	}
	if w.isUpload() && !e.joinUploads() {
		return Aborted
	}
	if reply := e.awaitLocks(); !reply.IsPositive() {
		return reply
	}
	if reply := e.sendSetupCommands(); !reply.IsPositive() {
		return reply
	}
	if w.isUpload() {
		return e.upload()
	}
	return e.change()
}

func (e *writeExecution) atServers(action StepKind, text string) Responses {
	return e.do(Step{Action: action, Servers: e.servers, Text: text}).Responses
}

func (e *writeExecution) ask(c wire.Command) StepResult {
	return e.do(Step{Action: Ask, Servers: e.servers, Text: c.String(), Timeout: maxLockWait})
}

// awaitLocks prepares the servers and takes the remaining locks. Each server is tried several times, because a quick restart or
// a temporary port shortage must not make it stale.
func (e *writeExecution) awaitLocks() wire.Reply {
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
	waited := e.lockContents() // not earlier, or writes to the same name would wait for a slow login on the backup
	switch locked := e.lockOrder(); {
	case locked.HasFailed:
		return Aborted
	case prepared.Took+waited+locked.Took > Fresh:
		return e.retainReady(e.atServers(Prepare, ""))
	}
	return reply
}

// retainReady keeps the servers that are ready. The write fails if the primary is not ready. It also fails if any server is
// overloaded, because an attacker could otherwise make that server stale by filling it with connections.
func (e *writeExecution) retainReady(all Responses) wire.Reply {
	if all.Leading().IsNegative() || all.any(wire.Reply.IsOverload) {
		return Unavailable
	}
	return e.retain(all.where(wire.Reply.IsPositive))
}

// retain keeps only the servers that appear in chosen, and returns the first reply.
func (e *writeExecution) retain(chosen Responses) wire.Reply {
	e.servers = chosen.servers()
	return chosen.Leading()
}

// followPrimary keeps the servers whose replies mean the same as the primary's reply, and returns that reply.
func (e *writeExecution) followPrimary(all Responses) wire.Reply {
	leading := all.Leading()
	switch {
	case leading == wire.Lost:
		return wire.Lost
	case leading.IsNegative():
		return e.retain(all.where(wire.Reply.IsNegative))
	}
	return e.retain(all.where(func(r wire.Reply) bool { return r.Class() == leading.Class() }))
}

// sendSetupCommands sends the commands that precede the write and change nothing, stopping at the first error. CWD is among
// them, because another client may have replaced the directory after one server entered it and before the other did.
func (e *writeExecution) sendSetupCommands() wire.Reply {
	reply := wire.Reply("200 Nothing to send.")
	if e.Directory != "" && e.hasRelativePath() {
		reply = e.followPrimary(e.atServers(Enter, ""))
	}
	if continuesFile := e.Command.Verb == "APPE" || e.Prefix.Verb == "REST"; continuesFile && reply.IsPositive() {
		size := e.compare(Size, e.Command.Argument)
		e.overwrites = e.Prefix.Verb == "REST" && size != wire.Reply("213 "+e.Prefix.Argument)
	}
	if e.Prefix.Verb != "" && reply.IsPositive() {
		reply = e.followPrimary(e.ask(e.Prefix).Responses)
	}
	if reply == wire.Lost {
		return Unavailable
	}
	return reply
}

func (w Write) hasRelativePath() bool {
	return !path.IsAbs(w.Command.Argument) || w.Prefix.Verb == "RNFR" && !path.IsAbs(w.Prefix.Argument)
}

func (w Write) mayStopHalfway() bool { return w.isCopy() || w.is("SITE RMDIR", "SITE MKDIR", "RMDA") }

// change executes a write other than an upload.
func (e *writeExecution) change() wire.Reply {
	e.watch(e.bases...)
	if e.isCopy() && e.meetsUpload() { // each server may have stored a different part of the source
		e.contested = union(e.contested, e.bases...)
	}
	return e.conclude(e.ask(e.Command))
}

// conclude evaluates the replies to a command. The primary's refusal wins. If no server accepted the command, no server becomes
// stale, so a client without write permission cannot take a server out.
func (e *writeExecution) conclude(asked StepResult) wire.Reply {
	// Any user can let the servers' timeouts expire during a command. 421 is a refusal, but it may interrupt the server's work.
	if asked.IsDismissed && len(e.servers) > 1 && !e.mayStopHalfway() {
		e.doubt("all servers ended a session during a write")
		return Dismissed
	}
	reply := e.followPrimary(asked.Responses)
	hasChangedFiles := func(r wire.Reply) bool {
		tellsTime := e.is("MDTM") && r.IsFileTime()
		return r.IsPositive() && !r.OnlyInforms() && !tellsTime
	}
	if reply != wire.Lost && !asked.Responses.any(hasChangedFiles) {
		return reply
	}
	if reply.IsPositive() {
		e.announceRename()
		e.compareChange(e.overlaps())
	}
	return e.confirm(reply)
}

// upload begins the transfer under its order locks, and then lets other writes proceed. A server that stores the whole file
// wins, even over the primary.
func (e *writeExecution) upload() wire.Reply {
	e.watch(e.bases[0], renameStamp(e.bases[0]))
	// vsftpd does not reply until the downloads of the same file have ended.
	opened := e.do(Step{Action: Open, Servers: e.servers, Text: e.Command.String(), Timeout: maxLockWait})
	if opened.Responses.Leading().Class() != wire.Preliminary {
		return e.conclude(opened)
	}
	if hasLeftOrder := opened.HasFailed; hasLeftOrder {
		e.contested = union(e.contested, e.bases...)
	}
	invitation := e.followPrimary(opened.Responses)
	e.unlock(locksOf("name", e.bases))
	sent := e.do(Step{Action: Transfer, Servers: e.servers, Text: string(invitation), Exclusive: e.pathLocks(), Timeout: longestSilence})
	e.lockEnd()
	ends := e.atServers(Finish, "")
	if stored := ends.where(wire.Reply.IsPositive); len(stored) > 0 {
		ends = stored
	}
	reply := e.followPrimary(ends)
	e.compareUpload(sent, reply)
	return e.confirm(reply)
}

// confirm returns the client's reply once all servers that dropped out of the write are stale. If all servers were lost, each
// may have stopped at a different point, so only one server is kept: a server that works, if there is any.
func (e *writeExecution) confirm(reply wire.Reply) wire.Reply {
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
