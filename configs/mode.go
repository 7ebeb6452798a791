package configs

import "slices"

// Mode is the kind of a service: how many servers execute its writes, and how an open connection outlives a server. There is no key for it;
// Service.Mode derives it. Other packages call Service.Traits instead of combining keys. TLS and accept_proxy do not change the mode,
// because the worker passes the plaintext on to the data plane.
type Mode uint8

// The modes. docs/design/dataplane.md shows what they do.
const (
	ModeForward      Mode = iota // a connection has one leg and dies with its server
	ModeMoveOnDrain              // an operator's command can move an idle connection to another server
	ModeMove                     // an idle connection also moves when its server fails
	ModeResume                   // another server also repeats an HTTP read that was in flight
	ModeMirror                   // a connection has two legs, and fails over to its backup
	ModeMirrorJoin               // after a failover, the connection gets a new backup
	ModeMirrorResume             // an HTTP read is also repeated if no backup can continue it
	ModeStateful                 // each server has its own data, so all connections fail over together
	ModeFTP                      // the worker uses one FTP server at a time
	ModeMirrorFTP                // the worker writes each file to two FTP servers
	ModeSSH                      // the worker logs in to one SSH server
	ModeMirrorSSH                // the worker runs each command on two SSH servers
)

// WriteTargets says which servers execute a client's write.
type WriteTargets string

// The values of WriteTargets.
const (
	OneServer  WriteTargets = "one server"
	TwoServers WriteTargets = "two servers" // or only one, while no second server is usable
	AllServers WriteTargets = "all servers" // a stateful service has one or two
)

// ModeTraits is what the gateway does with the connections of a service in one mode.
type ModeTraits struct {
	Name     string // the mode's name in messages and documents
	WritesTo WriteTargets

	MovesOnDrain   bool // the daemon replaces a connection's only leg when an operator drains its server
	MovesOnFailure bool // the daemon also replaces that leg when its server fails
	RetriesReads   bool // the daemon repeats a GET, HEAD or OPTIONS in flight on another server
	ReplacesBackup bool // a connection that has lost a leg gets a new backup without an operator's command
	MirrorsFiles   bool // the worker writes files to two servers, and a server that misses a file becomes stale
}

// Modes defines the behaviour of each Mode. It is never modified.
var Modes = [...]ModeTraits{
	ModeForward:      {Name: "forward", WritesTo: OneServer},
	ModeMoveOnDrain:  {Name: "move-on-drain", WritesTo: OneServer, MovesOnDrain: true},
	ModeMove:         {Name: "move", WritesTo: OneServer, MovesOnDrain: true, MovesOnFailure: true},
	ModeResume:       {Name: "resume", WritesTo: OneServer, MovesOnDrain: true, MovesOnFailure: true, RetriesReads: true},
	ModeMirror:       {Name: "mirror", WritesTo: TwoServers},
	ModeMirrorJoin:   {Name: "mirror-join", WritesTo: TwoServers, ReplacesBackup: true},
	ModeMirrorResume: {Name: "mirror-resume", WritesTo: TwoServers, ReplacesBackup: true, RetriesReads: true},
	ModeStateful:     {Name: "stateful", WritesTo: AllServers},
	ModeFTP:          {Name: "ftp", WritesTo: OneServer},
	ModeMirrorFTP:    {Name: "mirror-ftp", WritesTo: TwoServers, ReplacesBackup: true, MirrorsFiles: true},
	ModeSSH:          {Name: "ssh", WritesTo: OneServer},
	ModeMirrorSSH:    {Name: "mirror-ssh", WritesTo: TwoServers, MirrorsFiles: true},
}

func (m Mode) String() string { return Modes[m].Name }

// Traits returns the behaviour of the service's mode.
func (s *Service) Traits() ModeTraits { return Modes[s.Mode()] }

// Mode derives the service's mode from its keys, including those of its profile.
func (s *Service) Mode() Mode {
	byLegs := func(withOne, withTwo Mode) Mode {
		if s.Legs == 2 {
			return withTwo
		}
		return withOne
	}
	switch {
	case s.Stateful:
		return ModeStateful
	case s.SSH != nil:
		return byLegs(ModeSSH, ModeMirrorSSH)
	case s.IsFTP():
		return byLegs(ModeFTP, ModeMirrorFTP)
	case !s.HasSession():
		return byLegs(ModeForward, ModeMirror)
	case s.Session.OnFailure != FailureMove:
		return byLegs(ModeMoveOnDrain, ModeMirrorJoin)
	case s.Session.Framing != FramingHTTP:
		return byLegs(ModeMove, ModeMirrorJoin)
	}
	return byLegs(ModeResume, ModeMirrorResume)
}

// DrainDropsIdleLegs reports whether a drain itself takes idle connections with two legs off the server. In the other modes, the joiner or
// the worker does that, or all connections fail over together. The modes with one leg are included, because a connection may still have two
// legs from before a reload.
func (s *Service) DrainDropsIdleLegs() bool {
	return slices.Contains([]Mode{ModeForward, ModeMoveOnDrain, ModeMove, ModeResume, ModeMirror}, s.Mode())
}
