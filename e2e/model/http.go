//go:build cgo

package model

import "bytes"

// This file checks the rules H1 to H5 of proxy/streams/join/resume in the resume schedules with one leg.

// idleFINAfter is the minimum time in milliseconds for which the gateway keeps an idle HTTP connection open without a server.
const idleFINAfter = 10_000

func (p *plan) hasIdleTimeout() bool { return p != nil && p.closesIdle > 0 }

// expire closes a connection that has been idle for too long, as web servers do. A request that crosses the FIN fails on a direct
// connection too, so the model's servers close only while the client thinks.
func (s *handler) expire() {
	w := s.server.world
	clientThinks := w.client.message > w.client.asked && w.client.half == 0 && w.client.thinking.due > w.now+200
	isDisturbed := w.loss > 0 || w.second != nil || w.daemonAway != (span{}) || w.plan.lostTaps > 0
	hasExpired := w.now-s.active >= w.plan.closesIdle
	if !clientThinks || isDisturbed || !hasExpired {
		s.watch()
		return
	}
	w.logf("%7d s%d closes the idle connection", w.now, s.server.node)
	s.tcp.close()
}

// checkHTTP checks H1 and H2 after a step.
func (p *plane) checkHTTP(was *coreConn) {
	w, c, client := p.world, &p.conn, p.world.client
	isOwedNothing := client.message > client.asked && client.half == 0 && was.client.acked == was.sent.end
	switch {
	case !isDetached(was) && isDetached(c):
		w.facts.detachedAt = w.now
		index, isAtBeginning := w.script(1).requestAt(int(uint32(c.client.snd_nxt) - client.iss - 1))
		if !isAtBeginning || client.message <= index {
			w.violated("H1: the connection is detached within exchange %d", index)
		}
	case isDetached(c) && isJoining(c) && !isJoining(was) && isOwedNothing && w.plan.commandTakes == 0:
		w.violated("H1: s%d gets a leg, and the client waits for nothing", c.join.leg)
	case isDetached(was) && was.sent.closed == 0 && c.sent.closed != 0 && c.client.closed == 0:
		hasExpired := isOwedNothing && w.now-w.facts.detachedAt >= idleFINAfter-w.plan.commandTakes-settleTakes
		hasNoServer := isOwedNothing && w.operator.isDrained[c.primary] && (!w.suits(uint8(c.primary^1)) || w.facts.wasUnsuitable[c.primary^1])
		w.facts.closedDetached = hasExpired || hasNoServer || p == w.second
	}
}

// checkRepeatIsNeeded checks H3 and H4: the gateway must not retry a request elsewhere while its server works, or may only be
// busy. The exception is a drained server whose response has begun.
func (p *plane) checkRepeatIsNeeded() {
	w, l := p.world, uint8(p.conn.primary)
	v := w.servers[l]
	mayHaveSeemedDead := w.facts.lostPacket || w.hasOutage(cutOff) || w.second != nil
	hasOpenLeg := p.holds(l) && v.tcp.state == open && !v.orphan
	if !w.plan.hasOneLeg || mayHaveSeemedDead || !hasOpenLeg {
		return
	}
	hangsForLong := v.hung && w.now-v.fault.at >= w.plan.hungAfter
	hasBegun := p.conn.client.unanswered == 0 || w.pipelined
	if !hangsForLong && !(w.operator.isDrained[l] && hasBegun) {
		w.violated("H3: a request is repeated, although s%d may still respond", l)
	}
}

// hasFailedWithoutLength reports whether the only server has failed during a response that declares no length. Either the
// response was short, so that the server's FIN counted as its end (H5), or another server has not caught up within a few
// seconds (H6). Or the client has got all bytes, and the server's RST has replaced a FIN that was waiting for the daemon.
func (w *world) hasFailedWithoutLength() bool {
	c, last := w.client, len(w.exchanges)
	got := c.in.inOrder()
	isInBody := bytes.Contains(got[bytes.LastIndexByte(got, terminator)+1:], []byte("\r\n\r\n"))
	gotFINInLastBody := c.eof && c.message == last && isInBody
	gotShortFIN := gotFINInLastBody && w.exchanges[last-1].response < longDownload
	gotResetForFIN := c.trouble == "reset" && c.message > last && w.facts.sawClose
	couldNotResume := gotShortFIN || gotResetForFIN || w.facts.wasTooSlow
	return w.facts.crashed && w.plan.endsWithClose && couldNotResume
}
