package trace

import (
	"cmp"
	"fmt"
	"strings"

	"sttcp/proxy/types/conn"
)

// This file describes a single record in words. docs/TROUBLESHOOTING.md quotes these texts.

var dropTexts = map[conn.DropReason]string{
	conn.DropMoving:  "the service is moving between gateways",
	conn.DropNoLease: "this gateway has no lease",
}

var lostTexts = map[conn.LostReason]string{
	conn.LostSilent:  "it does not reply, or is not up",
	conn.LostLags:    "it has fallen behind the other server",
	conn.LostRefused: "it has refused the connection",
	conn.LostEnded:   "it alone closed the connection, as happens when a process is killed",
	conn.LostReset:   "it has reset the connection",
	conn.LostMissed:  "it reset the connection and is missing client data",
	conn.LostDiffers: "its responses differ, or could not be compared",
	conn.LostManual:  "the daemon or an operator requested it",
}

// commandTexts omits routine commands, and those whose effect is described elsewhere. Describe shows all commands.
var commandTexts = map[conn.CommandKind]string{
	conn.CommandKill:            "the daemon is resetting the connection",
	conn.CommandIdleTimeout:     "the daemon is resetting the connection, because it was idle for too long",
	conn.CommandGateTimeout:     "the daemon is resetting the connection, because the gate has held its response for too long",
	conn.CommandRecoveryTimeout: "the daemon is giving up on a server that has not answered since a takeover",
	conn.CommandKeepAlive:       "the daemon is checking whether the silent client is alive",
	conn.CommandFailOver:        "the daemon requested a failover",
	conn.CommandDropBackup:      "the daemon requested dropping the backup",
}

var legCommandTexts = map[conn.CommandKind]string{
	conn.CommandPortOpen:    "the daemon found that %s still accepts connections",
	conn.CommandPortRefuses: "the daemon found that %s no longer accepts connections",
	conn.CommandFails:       "the daemon found that only %s responds with an error",
	conn.CommandLeave:       "the daemon requested a move away from %s",
}

var proofTexts = map[conn.ProofState]string{
	conn.ProofEqual:    "earlier differences no longer matter",
	conn.ProofDisputed: "the servers' bytes are not identical; a mask may allow that",
	conn.ProofDiffers:  "the responses differ; no failover is possible until the next response",
	conn.ProofDiverged: "the responses differ, or cannot be compared; failover is no longer possible",
}

var joinTexts = map[conn.JoinState]string{
	conn.JoinReplaying:  "%s is joining the connection",
	conn.JoinSwitchedOn: "%s has joined the connection",
	conn.JoinRefused:    "%s cannot join: it has refused the connection",
	conn.JoinUnsuitable: "%s cannot join: its TCP options are different",
	conn.JoinEnded:      "%s cannot join: it has closed the connection",
	conn.JoinCancelled:  "the join of %s is cancelled",
}

// serversOf lists the servers after a step, each with the source address that appears in that server's own log.
func (n Names) serversOf(r *Record) string {
	var all []string
	for i, role := range []string{"primary", "backup"} {
		if l := (int(r.After.Primary) + i) % 2; r.After.HasLeg(l) {
			source, _ := r.Leg[l].AddrPorts()
			all = append(all, fmt.Sprintf("%s %s (sees %v)", role, n.end(r, l), source))
		}
	}
	return cmp.Or(strings.Join(all, ", "), "none")
}

// eventTexts are sentences without numbers, so that the timeline can count their repetitions.
type eventTexts []string

func (e *eventTexts) addIf(happened bool, format string, args ...any) {
	if happened && format != "" {
		*e = append(*e, fmt.Sprintf(format, args...))
	}
}

// eventsOf returns what happened in a record, with causes before their effects.
func (n Names) eventsOf(r *Record) (e eventTexts) {
	sender := n.end(r, int(r.From))
	reason := cmp.Or(dropTexts[r.Drop], conn.DropReasonNames[r.Drop])
	switch {
	case r.Kind == conn.TraceEarly:
		return eventTexts{"the client's data must wait for its turn (serialize)"}
	case r.Kind == conn.TraceUnsent:
		return eventTexts{"the gateway cannot send a packet: " + reason}
	case r.HasEntry == 0:
		return eventTexts{"dropped a packet: " + reason}
	case !r.IsStep():
		return eventTexts{"dropped a packet from " + sender + ": " + reason}
	}
	e.addIf(r.Before.Phase == conn.PhaseRecovering && r.After.Phase != conn.PhaseRecovering,
		"takeover: this gateway has taken the connection over")
	switch command := &r.Step.Command; {
	case r.isCommand():
		e.addIf(commandTexts[command.Kind] != "", "%s", commandTexts[command.Kind])
		e.addIf(true, legCommandTexts[command.Kind], n.end(r, int(command.Leg%2)))
	case r.Drop != conn.DropNone && r.Step.Effects.Send == 0:
		e = append(e, "dropped a packet from "+sender+": "+reason)
	case r.Step.Origin == conn.OriginWire:
		e.addSegment(r, sender)
	}
	if r.Before.Phase != conn.PhaseNew {
		e.addProof(r)
		e.addLegs(r, n)
	}
	e.addProgress(r)
	return e
}

// addSegment adds what a segment shows about its sender and its path.
func (e *eventTexts) addSegment(r *Record, sender string) {
	in, was := &r.Step.In, &r.Before
	isClient := r.From == conn.Client
	e.addIf(in.Flags&flagSYN != 0 && isClient, "the client connects (SYN)")
	e.addIf(in.Flags&flagFIN != 0, "%s closes (FIN)", sender)
	e.addIf(in.Flags&flagRST != 0, "%s resets (RST)", sender)
	isKnown := isClient || was.HasLeg(int(r.From))
	if !isKnown || !was.Phase.IsOpen() || was.Takeover == conn.TakeoverEstimated || in.Flags&(flagSYN|flagRST) != 0 {
		return
	}
	next := was.Client.SndNxt
	if !isClient {
		next = was.Leg[r.From].SndNxt
	}
	e.addIf(in.Len > 0 && conn.Before(in.Seq, next), "%s retransmits", sender)
	// A first block below the acknowledgement reports a duplicate instead (RFC 2883).
	hasHole := r.In.Sacks > 0 && conn.Before(r.In.Ack, r.In.Sack[0])
	e.addIf(hasHole, "%s reports missing data (SACK): packets to it were lost or reordered", sender)
	e.addIf(in.Window == 0, "%s has a zero window: it reads more slowly than the data arrives", sender)
}

func (e *eventTexts) addProof(r *Record) {
	was, now := &r.Before.Proof, &r.After.Proof
	text := proofTexts[now.State]
	if now.Uncompared != 0 && now.State != conn.ProofEqual {
		text = "the responses could not be compared in time; no failover is possible for now"
	}
	e.addIf(was.State != now.State, "%s", text)
	e.addIf(r.Step.Found.WasLate != 0, "the backup is lagging by more than lag.hold, so the gate opens: responses no longer wait for it")
	hasClosedAgain := r.Before.Gate.Status == conn.GateOpen && r.After.Gate.Status == conn.GateClosed
	e.addIf(hasClosedAgain && r.Before.Phase.IsOpen(), "the gate closes: responses wait for both servers")
}

func (e *eventTexts) addLegs(r *Record, n Names) {
	was, now := &r.Before, &r.After
	for l, why := range r.Step.Effects.Lost {
		e.addIf(why != conn.LostNone, "%s has failed (%v): %s", n.end(r, l), why, lostTexts[why])
		isEvicted := now.Leg[l].State == conn.LegEvicted && was.Leg[l].State != conn.LegEvicted
		e.addIf(isEvicted, "%s is taken out: it is stale or in maintenance", n.end(r, l))
	}
	e.addIf(was.Join.State != now.Join.State, joinTexts[now.Join.State], n.end(r, int(now.Join.Leg%2)))
	hasFailedOver := was.Primary != now.Primary && was.Phase != conn.PhaseDetached && !now.Phase.IsFinal()
	e.addIf(hasFailedOver, "failover: %s becomes the primary", n.end(r, int(now.Primary%2)))
}

func (e *eventTexts) addProgress(r *Record) {
	was, now := &r.Before, &r.After
	if was.Phase.IsOpen() {
		e.addIf(was.Client.Unanswered == 0 && now.Client.Unanswered != 0, "the client sends a request")
		e.addIf(was.Client.Unanswered != 0 && now.Client.Unanswered == 0 && r.Step.Out[conn.Client].Len > 0, "a response begins")
	}
	e.addIf(r.Step.Out[conn.Client].Flags&flagRST != 0, "the gateway sends the client a reset")
	e.addIf(now.Phase.IsFinal() && !was.Phase.IsFinal(), "the connection has ended")
}

// waitsAfter returns what the connection waits for after a step. Each wait has a position in a stream. When the position
// moves, a new wait begins, so a transfer that always has data in flight is not one long wait.
func (n Names) waitsAfter(r *Record) map[string]uint32 {
	c := &r.After
	waits := map[string]uint32{}
	if c.Phase.IsFinal() {
		return waits
	}
	for l := range c.Leg {
		if what, position := waitForLeg(c, l); what != "" {
			waits[n.end(r, l)+" to "+what] = position
		}
	}
	switch {
	case !c.Phase.IsOpen():
	case c.Takeover == conn.TakeoverEstimated:
		waits["the client to reply after a takeover"] = 0
	case c.Phase == conn.PhaseParked:
		waits["the daemon to find another server"] = 0
	case c.Gate.Holds != 0 && (c.Gate.Status == conn.GateUnconfirmedOpen || c.Gate.Status == conn.GateUnconfirmedBarrier):
		waits["the standby gateway to confirm the connection's record"] = uint32(c.Gate.ConfirmSeq)
	case isClientFull(c):
		waits["the client to read (its window is full)"] = c.Client.Acked
	case c.Phase == conn.PhaseSplicing:
		waits["the new primary to repeat what the client already has"] = 0
	case conn.Before(c.Client.Acked, c.Sent.End):
		waits["the client to acknowledge data"] = c.Client.Acked
	case r.Step.Policy.Frozen != 0:
		waits["the service to be thawed"] = 0
	case c.Client.Unanswered != 0 && c.Takeover != conn.TakeoverRecent: // a takeover only assumes that there is a request
		waits["a response, or more of the request"] = c.Client.SndNxt
	}
	return waits
}

// isClientFull reports whether the client's window has no room for a full segment.
func isClientFull(c *conn.RawConn) bool {
	hasConnected := c.Phase != conn.PhaseOpening && c.Client.LacksSynAck == 0
	return hasConnected && conn.Before(c.Client.Edge, c.Client.Acked+uint32(c.Client.Mss))
}

// waitForLeg returns what a leg's server has yet to do, or "".
func waitForLeg(c *conn.RawConn, l int) (what string, position uint32) {
	leg, other := &c.Leg[l], &c.Leg[1-l]
	switch {
	case !c.HasLeg(l):
	case leg.State == conn.LegSynSent:
		return "accept the connection", 0
	case leg.State == conn.LegRecovering:
		return "reply after a takeover", 0
	case !c.Phase.IsOpen() || c.Phase.IsHeld():
	case leg.RcvEdge == leg.RcvNxt:
		return "read (its window is full)", leg.RcvNxt
	case conn.Before(leg.RcvNxt, c.Client.SndNxt):
		return "acknowledge data", leg.RcvNxt
	case c.HasLeg(1-l) && conn.Before(leg.DataEnd, other.DataEnd) && c.Proof.State == conn.ProofEqual && !isClientFull(c):
		return "send what the other server has sent", leg.DataEnd
	}
	return "", 0
}
