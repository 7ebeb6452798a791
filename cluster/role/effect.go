package role

import (
	"time"

	"sttcp/cluster/lease"
)

// Effect is an action that the caller of StateMachine.Step must carry out. Many effects map to the method of cluster.LocalShard with
// the same name, which has the details.
type Effect interface{ isEffect() }

type (
	// Activate adds the address to the host and makes the data plane serve.
	Activate struct {
		Term     uint64
		Handover [][]byte // the predecessor's connections, or nil if their state may be outdated
	}
	// StandBy undoes Activate, Lead and SetLease.
	StandBy struct{ Reason StandbyReason }
	// Announce announces the address and replicates all connections again, after a time in which two gateways had the
	// address.
	Announce struct{ WasPlanned bool }
	// SetLifetime makes the kernel remove the address after Lifetime, or never if that is Unlimited.
	SetLifetime struct{ Lifetime time.Duration }
	// Hold makes the data plane drop the shard's packets for one lease period from now, or ends that pause.
	Hold struct{ On bool }
	// SaveTerm keeps the term for the next daemon.
	SaveTerm struct{ Term uint64 }
	// ApplyDecisions gives a standby the active gateway's decisions about servers.
	ApplyDecisions struct{ Decisions []byte }

	// RequestHandover asks the predecessor for its connections. The reply goes to StateMachine.AddHandoverPart.
	RequestHandover struct {
		From string
		Term uint64
	}
	// ReportLateHandover warns the operator that the predecessor's reply is incomplete.
	ReportLateHandover struct{ From string }

	// RequestLease sends a request to all voters, including this node's own. The replies go to StateMachine.HandleReply.
	RequestLease struct{ lease.Request }
	// Lead puts this gateway in charge of the stateful servers, starting from the decisions that the voters have stored.
	Lead struct {
		Ballot    lease.Ballot
		Voters    []string
		Decisions []byte
		InSync    bool // this gateway knows all connections
	}
	// SetLease lets the data plane serve the stateful services until the given time.
	SetLease struct {
		Until  time.Time
		Voters []string      // nil during a write, which may change them
		Pause  time.Duration // how long the lease had lapsed
	}
)

func (Activate) isEffect()           {}
func (StandBy) isEffect()            {}
func (Announce) isEffect()           {}
func (SetLifetime) isEffect()        {}
func (Hold) isEffect()               {}
func (SaveTerm) isEffect()           {}
func (ApplyDecisions) isEffect()     {}
func (RequestHandover) isEffect()    {}
func (ReportLateHandover) isEffect() {}
func (RequestLease) isEffect()       {}
func (Lead) isEffect()               {}
func (SetLease) isEffect()           {}

// StandbyReason explains why the lease forces a gateway to stand by. It is "" if the election made that decision.
type StandbyReason string

const (
	superseded StandbyReason = "another gateway has acquired the lease"
	noMajority StandbyReason = "the lease was not granted by a majority of the voters"
)
