package servers

import (
	"errors"
	"fmt"
	"time"

	"sttcp/proxy/types/catalog"
)

// Errors that Do and Cost wrap when they refuse a command.
var (
	// ErrLastServer: the server cannot leave, because no other server could replace it.
	ErrLastServer = errors.New("no other server is up and in sync")
	// ErrNotReady: the operator must do something else first, which the error describes.
	ErrNotReady = errors.New("not ready")
	// ErrStoring: the command must wait for the event DecisionsStored.
	ErrStoring = fmt.Errorf("%w: another decision is being written to disk; try again", ErrNotReady)
	// ErrUnconfirmed: the command has consequences that the operator must confirm.
	ErrUnconfirmed = errors.New("needs a confirmation")
)

var errCheckFails = fmt.Errorf("%w: its health check is failing; start it first", ErrNotReady)

// Action is what an operator's command does.
type Action string

// The first five actions apply to a server, the others to a service.
const (
	DrainServer   Action = "drain"   // the server gets no new connections
	MaintServer   Action = "maint"   // the server gets no connections at all
	ReadyServer   Action = "ready"   // the server may be used again
	PromoteServer Action = "promote" // make the server primary although it is missing data
	DiscardServer Action = "discard" // a diverged server becomes stale, so that it gets no requests while its data is overwritten
	FreezeService Action = "freeze"  // forward no new data from the service's clients
	ThawService   Action = "thaw"
)

// Actions contains all possible values of Action.
var Actions = []Action{DrainServer, MaintServer, ReadyServer, PromoteServer, DiscardServer, FreezeService, ThawService}

// Operation is an operator's command.
type Operation struct {
	Action Action
	Target int // index of the server or service
	// Name is the server's name, or SERVICE/SERVER to limit the command to one service. If the command covers a stateful
	// service, the server leaves or returns as a whole.
	Name      string
	Confirmed bool
	Copied    bool   // for ReadyServer: the operator states that the server has received a copy of the data
	Source    string // with Copied: the name of the server from which the copy was made, or ""
	// FreezeIDs is optional. With Copied, it names the freezes during which the copy was made. With ThawService, it names the
	// only freezes that the command may end.
	FreezeIDs []string
	Limit     time.Duration // for FreezeService: the freeze ends automatically after this time; 0: never
	IsPreview bool          // Group.Do only checks whether it would accept the command
}

// command is an Operation with the services to which it applies. These lists are empty if its target is a service.
type command struct {
	Operation
	services            []*catalog.Service
	stateful, stateless []*catalog.Service // the same services, by kind
}

func newCommand(o Operation, group catalog.Group) command {
	c := command{Operation: o}
	if o.Action == FreezeService || o.Action == ThawService {
		return c
	}
	c.services = group.Concerned(o.Target, o.Name)
	for _, s := range c.services {
		if s.Config.Stateful {
			c.stateful = append(c.stateful, s)
		} else {
			c.stateless = append(c.stateless, s)
		}
	}
	return c
}

func (c command) concernsStateful() bool { return len(c.stateful) > 0 }
