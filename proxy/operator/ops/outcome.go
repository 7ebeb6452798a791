package ops

import (
	"sttcp/proxy/operator/inventory"
)

// Progress is an update from a running operation.
type Progress struct {
	Cost    []string `json:"cost,omitempty"`    // as in Outcome; sent once, when the operation takes effect
	Waiting string   `json:"waiting,omitempty"` // what the operation is waiting for, as a phrase that begins with "until"
}

// Outcome is the result of an operation. A failed operation can also have an Outcome.
type Outcome struct {
	Cost      []string              `json:"cost,omitempty"`      // what clients or servers lose by the operation, in sentences
	Remaining []inventory.ConnGroup `json:"remaining,omitempty"` // the connections for which the operation did not complete
	Summary   string                `json:"summary,omitempty"`   // what Remaining lists, and whether it is safe to proceed, in sentences
	FreezeID  string                `json:"freeze_id,omitempty"` // of the freeze that the operation started
	// Unfinished is true if the operation took effect but failed while waiting for its result.
	Unfinished bool `json:"unfinished,omitempty"`
}

// Failover is the result of a failover that an operator requested. Exactly one of its last three fields is set.
type Failover struct {
	Service string `json:"service"`
	Client  string `json:"client"`
	From    string `json:"from"` // the previous primary
	To      string `json:"to"`

	Backup     string `json:"backup,omitempty"`      // the server that has joined the connection since
	AwaitsJoin string `json:"awaits_join,omitempty"` // why none has yet
	CannotJoin string `json:"cannot_join,omitempty"` // why none will
}
