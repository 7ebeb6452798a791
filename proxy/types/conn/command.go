package conn

// Command is what the daemon sends the data plane about a connection. Each kind uses only some fields.
// The verdicts are CommandSame, CommandDiffers and CommandDiverged.
//
//	CommandPortOpen, CommandPortRefuses           Leg
//	CommandFails, CommandFailOver                 Leg
//	CommandLeave, CommandProbeLeg                 Leg
//	CommandSame, CommandDiffers, CommandDiverged  Leg, Epoch, At, From, Balance, FailoverBarrier, Uncompared
//	CommandConfirm                                Attempt
//	CommandJoin                                   Attempt, Leg, Server, Room, MSS
//	CommandAcknowledge                            Attempt, Received, Room, SACK
//	CommandSwitchOn                               Attempt, Ends, Replayed, Received, Replaces, Resumes, Digest
//	CommandCancelJoin                             Attempt
//	CommandPark                                   Ends; or Attempt, Resumes
//	CommandRelease                                Resumes
//	CommandSkipRequests, CommandSkipResponses     Ends
//	CommandMarkIdle, CommandDetach                Ends
type Command struct {
	Kind CommandKind
	Leg  int // in a verdict: CompareEvent.VisibleLeg

	Epoch           uint8     // CompareEvent.Epoch
	At              [2]uint32 // where the legs' streams correspond, or begin to differ
	FailoverBarrier uint32    // end of the last bytes that differ, in the numbers of Leg
	// Balance is the digest of leg 0's bytes between From and At, minus that of leg 1's. The data plane needs it if At is before
	// CompareEvent.DigestedTo, and From must then be CompareEvent.EqualTo.
	From    uint32
	Balance uint64
	// Uncompared is true if the responses count as different only because the gateway missed a comparison. It does not indicate a problem
	// with the servers.
	Uncompared bool
	OnlyReads  bool // with CommandAbandoned: the open requests change no data

	Attempt            uint8 // number of the join, or CompareEvent.ConfirmSeq
	Server             uint16
	MSS                uint16    // MSS of that server's link, if its SYN-ACK is known to announce less; otherwise 0
	Ends               [2]uint32 // the ends of the request and response streams
	Replayed, Received uint32    // bytes sent to the joining server, and bytes consumed from it by the daemon
	Room               uint32    // how many more bytes the joining server may send
	SACK               [2]uint32 // offsets of that server's bytes that the daemon has received out of order
	Replaces           bool      // the new leg replaces the old leg
	Resumes            bool      // the new leg takes over in the middle of a request or response; with CommandRelease: the leg continues
	Digest             uint64    // the Sum of the Digest at the end of the responses
}

// Encode converts the command to the data plane's format. For CommandJoin, the caller must add a random number and the new
// leg's addresses.
func (c *Command) Encode() RawCommand {
	return RawCommand{
		Kind: c.Kind, Leg: uint8(c.Leg),
		Epoch: c.Epoch, At: c.At, From: c.From, Balance: c.Balance, FailoverBarrier: c.FailoverBarrier, Uncompared: Flag(c.Uncompared),
		Attempt: c.Attempt, RequestEnd: c.Ends[0], ResponseEnd: c.Ends[1], Replayed: c.Replayed, Received: c.Received,
		Room: c.Room, Mss: c.MSS, SackFrom: c.SACK[0], SackTo: c.SACK[1],
		Replaces: Flag(c.Replaces), Resumes: Flag(c.Resumes), Digest: c.Digest, OnlyReads: Flag(c.OnlyReads),
	}
}

// Flag returns a boolean as the data plane stores it.
func Flag(b bool) uint8 {
	if b {
		return 1
	}
	return 0
}
