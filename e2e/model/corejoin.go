//go:build cgo

package model

/*
#include "core/decide.h"
*/
import "C"

import (
	"unsafe"

	"sttcp/proxy/types/conn"
)

// Constants of the core.
const (
	originReturned = C.ORIGIN_RETURNED
	originReplayed = C.ORIGIN_REPLAYED
	commandKill    = C.COMMAND_KILL
	tapHeld        = C.TAP_HELD
	downloadLength = C.DOWNLOAD
	shortHead      = C.SHORT_HEAD
	keepAlives     = C.KEEP_ALIVES
	goodbyeAfter   = C.CLOSING_MESSAGE_AFTER
	longDownload   = C.LONG_DOWNLOAD
	joinDistance   = C.JOIN_DISTANCE
)

func isDetached(c *coreConn) bool { return (*conn.RawConn)(unsafe.Pointer(c)).IsDetached() }

func isSuspended(c *coreConn) bool { return phaseOf(c) == conn.PhaseParked || isDetached(c) }

func hasGivenUpLeg(c *coreConn) bool { return bool(C.has_given_up_leg(c)) }

// isBridgeStep reports whether a step's input is the command that begins a bridge, or a part of a bridge.
func isBridgeStep(s *step) bool {
	return C.command_of(s) == C.COMMAND_RESET_LEG || s.origin == originReleased && s.in.ack != 0
}

func isJoining(c *coreConn) bool {
	return c.join.state == C.JOIN_SYN_SENT || c.join.state == C.JOIN_REPLAYING
}

// tapOf returns the event (tap) by which the daemon follows the connection's session, if the step has produced such an event.
func tapOf(c *coreConn, s *step, payload []byte) (tap conn.Tap, isUrgent, exists bool) {
	if !C.has_tap(c, s) {
		return conn.Tap{}, false, false
	}
	var raw conn.RawTap
	C.describe_tap(c, s, (*C.struct_tap)(unsafe.Pointer(&raw)))
	event := conn.RawEvent{Len: uint32(s.effects.tap.len)}
	return event.Tap(&raw, payload), bool(C.is_tap_urgent(c, s)), true
}

// entryOf returns a connection's entry in the table. The ID and the port of a server are the number of its leg.
func entryOf(c *coreConn) *conn.RawEntry {
	e := conn.RawEntry{Conn: *rawConn(c), Server: [2]uint16{leg0, leg1}}
	e.End[leg1].To.Dport = conn.BigEndian(leg1)
	return &e
}
