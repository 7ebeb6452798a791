package mirror

import (
	"time"

	"sttcp/proxy/termination/ftpproxy/wire"
)

// StepKind is what a Step does.
type StepKind string

// The kinds of steps. The caller releases whatever a write still holds when Write.Run returns.
const (
	// Lock takes the locks Exclusive and Shared. It fails after Timeout unless that is 0, or if the client gives up before the
	// servers have been sent the command.
	Lock StepKind = "lock"
	// Order is like Lock, for the write's order locks, which Ask and Open can release early.
	Order StepKind = "order"
	// Unlock releases the lock Text, and the locks that were taken together with it.
	Unlock StepKind = "unlock"
	// Probe fails if another write holds one of the locks Exclusive. It neither waits nor keeps a lock.
	Probe StepKind = "probe"
	// Stamp returns the stamp named Text. A stamp is a number, shared by all writes, that signals changes to a name.
	Stamp StepKind = "stamp"
	// Touch changes that stamp.
	Touch StepKind = "touch"
	// Begin waits for the end of a freeze. It fails if the client gives up.
	Begin StepKind = "begin"
	// Pause waits for Timeout. It fails if the client gives up.
	Pause StepKind = "pause"
	// Prepare sends the session's login and settings to Servers, and opens a data connection for an upload. Without Servers, it
	// prepares all servers that are up, the primary first. A positive reply means that the server is ready.
	Prepare StepKind = "prepare"
	// Enter sends CWD to Servers, unless the primary's working directory has been renamed, which gives a negative reply.
	Enter StepKind = "enter"
	// Ask sends the command Text to Servers, and waits for their final replies. It releases the order locks if no server has replied
	// after Timeout.
	Ask StepKind = "ask"
	// Open sends the upload's command Text to Servers, one at a time, waiting for each server's first reply. It releases the order
	// locks when it has all replies, or after Timeout, in which case it fails.
	Open StepKind = "open"
	// Transfer copies the client's data to Servers. Text is the reply that asks for this data. The write holds the locks Exclusive,
	// and releases them whenever the client is silent for Timeout. When the client resumes, Transfer waits up to Timeout to
	// reacquire them. It fails if it ends without these locks.
	Transfer StepKind = "transfer"
	// Finish closes the data connections to Servers in the same way as the client closed its own, and waits for the final replies.
	// Only a server that has received the whole file can give a positive reply.
	Finish StepKind = "finish"
	// Size asks Servers for the length in bytes of the file Text.
	Size StepKind = "size"
	// Digest reads the file Text from Servers. Positive replies are equal if the contents are equal. It releases the order locks.
	Digest StepKind = "digest"
	// Doubt reports that the files of Servers may differ from the primary's, for the reason Text.
	Doubt StepKind = "doubt"
	// Keep makes all servers but Servers stale. It fails if Servers are stale themselves.
	Keep StepKind = "keep"
)

// Step is an action that a write asks its caller to perform.
type Step struct {
	Action  StepKind
	Servers []uint16 // IDs, the primary first
	Text    string
	Timeout time.Duration

	Exclusive, Shared []string // the names of locks
}

// StepResult is the result of a Step.
type StepResult struct {
	HasFailed   bool
	IsDismissed bool      // all servers are lost, because each ended the session with 421
	WasSilent   bool      // the client sent nothing for the last Timeout of a Transfer
	Responses   Responses // in the order of the servers
	Stamp       uint64
	Took        time.Duration
}

// Response is one server's reply.
type Response struct {
	Server uint16
	Reply  wire.Reply
}

// Responses contains the replies of several servers to one step, the primary's first.
type Responses []Response

// Leading returns the reply of the first server that is not lost, which is the primary from now on.
func (all Responses) Leading() wire.Reply {
	for _, each := range all {
		if each.Reply != wire.Lost {
			return each.Reply
		}
	}
	return wire.Lost
}

// where returns the responses whose replies meet a condition.
func (all Responses) where(meets func(wire.Reply) bool) (chosen Responses) {
	for _, each := range all {
		if meets(each.Reply) {
			chosen = append(chosen, each)
		}
	}
	return chosen
}

func (all Responses) any(meets func(wire.Reply) bool) bool { return len(all.where(meets)) > 0 }

func (all Responses) servers() (ids []uint16) {
	for _, each := range all {
		ids = append(ids, each.Server)
	}
	return ids
}
