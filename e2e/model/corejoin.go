//go:build cgo

package model

/*
#include "core/decide.h"
*/
import "C"

import (
	"net/netip"
	"time"

	"sttcp/proxy/compare"
	"sttcp/proxy/join"
)

// This file converts between the core and package join, like proxy/datapath/join.go.

// Constants of the core.
const (
	originReturned = C.ORIGIN_RETURNED
	originReplayed = C.ORIGIN_REPLAYED
	commandKill    = C.COMMAND_KILL
	tapHeld        = C.TAP_HELD
)

// The enums of package join have the order of the core's.
var (
	_ = [1]struct{}{}[join.TapJoining-C.TAP_JOINING]
	_ = [1]struct{}{}[join.Parked-C.HOLD_PARKED]
	_ = [1]struct{}{}[join.Cancelled-C.JOIN_CANCELLED]
	_ = [1]struct{}{}[C.COMMAND_JOIN+join.Probe-C.COMMAND_PROBE]
)

func isParked(c *coreConn) bool { return c.hold == C.HOLD_PARKED }
func isJoining(c *coreConn) bool {
	return c.join.state == C.JOIN_SYN_SENT || c.join.state == C.JOIN_REPLAYING
}

// tapOf returns the tap of a step with this payload, if it has one.
func tapOf(c *coreConn, s *step, payload []byte) (tap join.Tap, isUrgent, exists bool) {
	if !C.has_tap(c, s) {
		return join.Tap{}, false, false
	}
	var t C.struct_tap
	C.describe_tap(c, s, &t)
	return join.Tap{
		Kind:       join.TapKind(t.kind),
		Segment:    join.Segment{Seq: uint32(t.seq), Data: payload[:s.effects.tap.len], FIN: t.flags&flagFIN != 0},
		Skipped:    uint32(t.skipped),
		Digest:     join.Digest{At: uint32(t.digest_at), Sum: uint64(t.digest)},
		HasChanged: t.has_changed != 0,
		Attempt:    uint8(t.attempt),
		First:      [2]uint32{uint32(t.first_request), uint32(t.first_answer)},
		Acked:      [2]uint32{uint32(t.requests_acked), uint32(t.answers_acked)},
	}, bool(C.is_tap_urgent(c, s)), true
}

// joinStateOf returns what a Joiner learns about a connection. The port of a server is the number of its leg.
func joinStateOf(c *coreConn) join.State {
	isHalfOpen := c.state != connOpen || c.client.acked == c.sent.iss
	st := join.State{
		Primary:     int(c.primary),
		IsClosing:   c.client.closed != 0 || c.sent.closed != 0,
		IsUnsure:    isHalfOpen || c.takeover == C.TAKEOVER_ESTIMATED || c.proof.spliced != 0,
		IsDiverged:  compare.State(c.proof.state) == compare.Diverged,
		HasProof:    c.join.count == 0 || c.proof.same != c.join.first_answer,
		Ends:        [2]uint32{uint32(c.client.snd_nxt), uint32(c.sent.end)},
		ClientAcked: uint32(c.client.acked),
		Digest:      join.Digest{At: uint32(c.proof.stream[C.source_of(c)].cursor), Sum: uint64(C.client_digest(c))},
		Hold:        join.Hold(c.hold),
		Phase:       join.Phase(c.join.state),
		Attempt:     uint8(c.join.attempt),
		ReplayAcked: uint32(c.join.acked - c.join.iss - 1),
		ReplayEdge:  uint32(c.join.edge - c.join.iss - 1),
	}
	for l := range uint8(2) {
		addr := netip.AddrPortFrom(netip.IPv4Unspecified(), uint16(l))
		st.Legs[l] = join.Leg{Server: uint16(l), Addr: addr, IsLiving: hasLeg(c, l), HasClosed: hasClosed(c, l)}
		st.Legs[l].HasReset = c.leg[l].close == C.CLOSE_RESET
		st.Legs[l].IdleToFIN = time.Duration(max(0, int32(c.leg[l].closed_at-c.leg[l].data_at))) * time.Millisecond
	}
	return st
}

// setJoinCommand makes a command of a Joiner the input of a step.
func setJoinCommand(s *step, command join.Command, random uint32) {
	s.command = C.struct_command{
		kind: C.COMMAND_JOIN + u8(command.Kind), leg: u8(command.Leg), attempt: u8(command.Attempt),
		request_end: u32(command.Ends[0]), answer_end: u32(command.Ends[1]),
		replayed: u32(command.Replayed), received: u32(command.Received), random: u32(random), replaces: flag(command.Replaces),
		room: u32(command.Room), sack_from: u32(command.SACK[0]), sack_to: u32(command.SACK[1]),
		resumes: flag(command.Resumes), digest: u64(command.Digest),
	}
}
